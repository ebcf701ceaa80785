// Preloaded into QEMU while it emulates pages of PAGE bytes. QEMU passes mincore on to this machine's kernel, which
// would write one byte for each of its own smaller pages, beyond the end of the program's buffer.
#include <stddef.h>
#include <sys/syscall.h>
#include <unistd.h>

int mincore(void *start, size_t length, unsigned char *states) {
    for (size_t page = 0; page * PAGE < length; page++) {
        if (syscall(SYS_mincore, (char *)start + page * PAGE, (size_t)1, states + page) != 0) {
            return -1;
        }
    }
    return 0;
}
