package main

import (
	"os"

	"golang.org/x/sys/unix"
)

const extentBytes = 256 << 10

var zeros [extentBytes]byte

// An image holds a drive's data in a file that grows only to the peak of what is in use. It reuses discarded extents, because
// punching a hole for a purged WAL segment would stall the drive for 100 ms.
type image struct {
	file *os.File
	// Positions in the file, by the extent's number on the drive. Other extents read as zeros.
	extents map[uint64]int64
	free    []int64
}

// newImage creates a file without a name, which cannot outlast this process. Its page cache is charged to this process.
func newImage(dir string, size uint64) *image {
	file := must(os.OpenFile(dir, unix.O_TMPFILE|os.O_RDWR, 0o600))
	noError(file.Truncate(int64(size)))
	noError(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_RANDOM))
	return &image{file: file, extents: map[uint64]int64{}}
}

// eachExtent splits a range of the drive at the borders of extents.
func eachExtent(offset uint64, bytes int, visit func(extent uint64, within int64, bytes int) error) (err error) {
	for bytes > 0 && err == nil {
		n := min(bytes, int(extentBytes-offset%extentBytes))
		err = visit(offset/extentBytes, int64(offset%extentBytes), n)
		offset, bytes = offset+uint64(n), bytes-n
	}
	return err
}

func (i *image) prefetch(offset uint64, bytes int) error {
	return eachExtent(offset, bytes, func(extent uint64, within int64, n int) error {
		if at, ok := i.extents[extent]; ok {
			return unix.Fadvise(int(i.file.Fd()), at+within, int64(n), unix.FADV_WILLNEED)
		}
		return nil
	})
}

func (i *image) read(offset uint64, data []byte) error {
	return eachExtent(offset, len(data), func(extent uint64, within int64, n int) (err error) {
		if at, ok := i.extents[extent]; ok {
			_, err = i.file.ReadAt(data[:n], at+within)
		} else {
			clear(data[:n])
		}
		data = data[n:]
		return err
	})
}

func (i *image) write(offset uint64, data []byte) error {
	return eachExtent(offset, len(data), func(extent uint64, within int64, n int) error {
		at, ok := i.extents[extent]
		if !ok && len(i.free) == 0 {
			at = int64(len(i.extents)) * extentBytes
		} else if !ok {
			at, i.free = i.free[0], i.free[1:]
			if _, err := i.file.WriteAt(zeros[:], at); err != nil {
				return err
			}
		}
		_, err := i.file.WriteAt(data[:n], at+within)
		i.extents[extent], data = at, data[n:]
		return err
	})
}

// discard makes a range read as zeros.
func (i *image) discard(offset uint64, bytes int) error {
	return eachExtent(offset, bytes, func(extent uint64, within int64, n int) (err error) {
		if at, ok := i.extents[extent]; ok && n == extentBytes {
			delete(i.extents, extent)
			i.free = append(i.free, at)
		} else if ok {
			_, err = i.file.WriteAt(zeros[:n], at+within)
		}
		return err
	})
}
