// Linked into binaries that bring their own libc: host names are looked up in /etc/hosts and by DNS, whatever /etc/nsswitch.conf says. The modules that
// it may name belong to the system's libc, and would be loaded beside this one.
#include <nss.h>

[[gnu::constructor]] static void look_up_names_alone() { __nss_configure_lookup("hosts", "files dns"); }
