package main

import (
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The operations of linux/fuse.h, which go-fuse does not export.
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opInit        = 26
	opInterrupt   = 36
	opBatchForget = 42
	opFallocate   = 43
)

const maxTransfer = 1 << 20

// A driveServer serves a drive as a FUSE file system whose root is a file. It uses only go-fuse's messages: that library's server
// needs a sleeping goroutine for each request in flight, which takes about twice the CPU time of this one loop.
type driveServer struct {
	drive
	// The descriptor of /dev/fuse.
	device int
	image  *image
	size   uint64
	buffer []byte
	// In the order in which they are due.
	waiting []waitingTransfer
}

type waitingTransfer struct {
	// A write's header has the same layout.
	fuse.ReadIn
	due time.Time
}

func decode[T any](message []byte) *T { return (*T)(unsafe.Pointer(&message[0])) }

func encode[T any](message T) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(&message)), unsafe.Sizeof(message))
}

// serve returns when the kernel has released the file system.
func (s *driveServer) serve() {
	s.buffer = make([]byte, 2*maxTransfer)
	for {
		for len(s.waiting) > 0 && time.Until(s.waiting[0].due) <= 0 {
			s.complete(s.waiting[0])
			s.waiting = s.waiting[1:]
		}
		if !s.poll() {
			continue
		}
		switch n, err := unix.Read(s.device, s.buffer); err {
		case unix.ENODEV, unix.ECONNABORTED:
			return
		case unix.EAGAIN, unix.EINTR:
		default:
			s.handle(s.buffer[:must(n, err)])
		}
	}
}

// poll waits for a request, until the next response is due.
func (s *driveServer) poll() bool {
	timeout := unix.Timespec{Sec: 1}
	if len(s.waiting) > 0 {
		timeout = unix.NsecToTimespec(max(0, int64(time.Until(s.waiting[0].due))))
	}
	device := unix.PollFd{Fd: int32(s.device), Events: unix.POLLIN}
	// A raw call, because Go's scheduler would wake other threads at each wait. Its preemption signal still ends the call.
	ready, _, _ := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&device)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	return ready == 1
}

func (s *driveServer) handle(request []byte) {
	header, now := decode[fuse.InHeader](request), time.Now()
	reply := func(body []byte) { s.respond(header.Unique, body, nil) }
	switch header.Opcode {
	case opRead:
		in := *decode[fuse.ReadIn](request)
		s.waiting = append(s.waiting, waitingTransfer{in, s.enqueue(now, &s.counts.Read, in.Offset, int(in.Size))})
	case opWrite:
		in := *decode[fuse.ReadIn](request)
		s.image.write(in.Offset, request[unsafe.Sizeof(in):])
		s.waiting = append(s.waiting, waitingTransfer{in, s.enqueue(now, &s.counts.Written, in.Offset, int(in.Size))})
	case opFallocate:
		// A loop device uses this only to discard a range, or to zero it.
		in := decode[fuse.FallocateIn](request)
		s.image.discard(in.Offset, in.Length)
		reply(nil)
		s.countResponse(now)
	case opInit:
		reply(encode(fuse.InitOut{
			Major: 7, Minor: 31, Flags: fuse.CAP_ASYNC_READ | fuse.CAP_BIG_WRITES | fuse.CAP_ASYNC_DIO | fuse.CAP_MAX_PAGES,
			MaxBackground: 1024, CongestionThreshold: 1024, MaxWrite: maxTransfer, MaxPages: uint16(maxTransfer / unix.Getpagesize()),
		}))
	case opGetattr:
		reply(encode(fuse.AttrOut{AttrValid: 3600, Ino: fuse.FUSE_ROOT_ID, Size: s.size, Mode: unix.S_IFREG | 0o600, Nlink: 1}))
	case opStatfs:
		// The loop device discards only if it knows the block size.
		reply(encode(fuse.StatfsOut{Bsize: 4096}))
	case opOpen:
		reply(encode(fuse.OpenOut{OpenFlags: fuse.FOPEN_DIRECT_IO}))
	case opForget, opBatchForget, opInterrupt:
		// These take no response.
	default:
		s.respond(header.Unique, nil, unix.ENOSYS)
	}
}

func (s *driveServer) complete(t waitingTransfer) {
	if t.Opcode == opRead {
		s.image.read(t.Offset, s.buffer[:t.Size])
		s.respond(t.Unique, s.buffer[:t.Size], nil)
	} else {
		s.respond(t.Unique, encode(fuse.WriteOut{Size: t.Size}), nil)
	}
	s.countResponse(t.due)
}

func (s *driveServer) respond(request uint64, body []byte, failure error) {
	header := fuse.OutHeader{Unique: request, Status: -int32(fuse.ToStatus(failure))}
	header.Length = uint32(unsafe.Sizeof(header)) + uint32(len(body))
	// The kernel forgets its last requests when it releases the file system.
	if _, err := unix.Writev(s.device, [][]byte{encode(header), body}); err != unix.ENOENT {
		noError(err)
	}
}
