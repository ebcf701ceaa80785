package main

import (
	"bytes"
	"math/bits"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	lineBytes    = 64
	linesPerPage = 64
	pageBytes    = linesPerPage * lineBytes
)

var zeroPage [pageBytes]byte

// An image holds a drive's data in memory, because the host's disk stalls for longer than the latencies that are measured. It omits
// each line of zeros, so a database of blank values takes a small part of its size.
type image struct {
	pages []storedPage
	lines [][lineBytes]byte
	used  int
	// The positions of unused runs of lines, by their length.
	free [linesPerPage + 1][]int
}

type storedPage struct {
	// A bit for each line that is stored. They follow each other from the position at.
	present uint64
	at      int
}

// reserve returns memory that is allocated when it is first used, and that the garbage collector does not count.
func reserve[T any](count int) []T {
	size := count * int(unsafe.Sizeof(*new(T)))
	memory := must(unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE))
	return unsafe.Slice((*T)(unsafe.Pointer(&memory[0])), count)
}

func newImage(size int) *image {
	// The excess is for free runs of lengths that no page needs.
	return &image{pages: reserve[storedPage](size / pageBytes), lines: reserve[[lineBytes]byte](2 * size / lineBytes)}
}

func (i *image) load(page *storedPage, data []byte) {
	clear(data)
	for rest, at := page.present, page.at; rest != 0; rest, at = rest&(rest-1), at+1 {
		copy(data[bits.TrailingZeros64(rest)*lineBytes:], i.lines[at][:])
	}
}

func (i *image) store(page *storedPage, data []byte) {
	if count := bits.OnesCount64(page.present); count > 0 {
		i.free[count], page.present = append(i.free[count], page.at), 0
	}
	if bytes.Equal(data, zeroPage[:]) {
		return
	}
	for line := range linesPerPage {
		if !bytes.Equal(data[line*lineBytes:][:lineBytes], zeroPage[:lineBytes]) {
			page.present |= 1 << line
		}
	}
	count := bits.OnesCount64(page.present)
	if last := len(i.free[count]) - 1; last >= 0 {
		page.at, i.free[count] = i.free[count][last], i.free[count][:last]
	} else {
		page.at, i.used = i.used, i.used+count
	}
	for rest, at := page.present, page.at; rest != 0; rest, at = rest&(rest-1), at+1 {
		copy(i.lines[at][:], data[bits.TrailingZeros64(rest)*lineBytes:])
	}
}

func (i *image) read(offset uint64, data []byte) {
	var whole [pageBytes]byte
	for len(data) > 0 {
		i.load(&i.pages[offset/pageBytes], whole[:])
		n := copy(data, whole[offset%pageBytes:])
		offset, data = offset+uint64(n), data[n:]
	}
}

func (i *image) write(offset uint64, data []byte) {
	for len(data) > 0 {
		page, n := &i.pages[offset/pageBytes], min(len(data), int(pageBytes-offset%pageBytes))
		if n == pageBytes {
			i.store(page, data[:n])
		} else {
			var whole [pageBytes]byte
			i.load(page, whole[:])
			copy(whole[offset%pageBytes:], data)
			i.store(page, whole[:])
		}
		offset, data = offset+uint64(n), data[n:]
	}
}

// discard makes a range read as zeros.
func (i *image) discard(offset, length uint64) {
	for end := offset + length; offset < end; offset += pageBytes {
		i.write(offset, zeroPage[:min(pageBytes, end-offset)])
	}
}
