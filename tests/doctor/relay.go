package main

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// A link's faults. Its zero value is a working link.
type link struct {
	delay          time.Duration
	bytesPerSecond int
	isCut          bool
}

// relay is a TCP proxy on a member's advertised peer address.
type relay struct {
	listener net.Listener
	mutex    sync.Mutex
	// The faults apply to connections whose first bytes contain this. A Raft request names its sender's peer URL.
	source string
	faults link
	open   map[net.Conn][]byte
}

func startRelay(address, target string) *relay {
	r := &relay{listener: must(net.Listen("tcp", address)), open: map[net.Conn][]byte{}}
	go func() {
		for conn, err := r.listener.Accept(); err == nil; conn, err = r.listener.Accept() {
			go r.forward(conn, target)
		}
	}()
	return r
}

// impair applies faults to the connections from a peer address, or to all if that is empty.
func (r *relay) impair(source string, faults link) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.source, r.faults = source, faults
	for conn, head := range r.open {
		if faults.isCut && bytes.Contains(head, []byte(source)) {
			conn.Close()
		}
	}
}

func (r *relay) close() {
	r.listener.Close()
	r.impair("", link{isCut: true})
}

func (r *relay) faultsOf(conn net.Conn, head []byte) link {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.open[conn] = head
	if bytes.Contains(head, []byte(r.source)) {
		return r.faults
	}
	return link{}
}

func (r *relay) forward(in net.Conn, target string) {
	defer in.Close()
	head := make([]byte, 4096)
	n, err := in.Read(head)
	if head = head[:n]; err != nil || r.faultsOf(in, head).isCut {
		return
	}
	out, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer out.Close()
	go func() {
		defer out.Close()
		r.copy(out, io.MultiReader(bytes.NewReader(head), in), in, head)
	}()
	r.copy(in, out, in, head)
}

func (r *relay) copy(to io.Writer, from io.Reader, conn net.Conn, head []byte) {
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		faults := r.faultsOf(conn, head)
		time.Sleep(faults.delay)
		if faults.bytesPerSecond > 0 {
			time.Sleep(time.Duration(n) * time.Second / time.Duration(faults.bytesPerSecond))
		}
		if _, failure := to.Write(buffer[:n]); err != nil || failure != nil {
			return
		}
	}
}

func responds(url string) bool {
	response, err := (&http.Client{Timeout: 2 * time.Second}).Get(url)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}
