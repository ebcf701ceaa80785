package main

import (
	"bytes"
	"io"
	"net"
	"sync"
	"time"
)

// relay is a TCP proxy on a member's advertised peer address. It adds network delay and injects link faults.
type relay struct {
	cluster *cluster
	member  *member

	mutex   sync.Mutex
	links   map[net.Conn]*member // open connections by source, which is nil under TLS
	refused *member
}

func (r *relay) serve(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go r.forward(conn)
	}
}

func (r *relay) forward(in net.Conn) {
	defer in.Close()
	head := make([]byte, 4096)
	n, err := in.Read(head)
	if err != nil {
		return
	}
	source := r.sourceOf(head[:n])
	r.mutex.Lock()
	refused := source != nil && source == r.refused
	r.links[in] = source
	r.mutex.Unlock()
	defer func() {
		r.mutex.Lock()
		delete(r.links, in)
		r.mutex.Unlock()
	}()
	time.Sleep(*rtt) // the TCP handshake
	if refused {
		return
	}
	out, err := net.Dial("tcp", r.member.listenPeer)
	if err != nil {
		return
	}
	defer out.Close()
	done := make(chan struct{}, 2)
	go r.copyDelayed(out, io.MultiReader(bytes.NewReader(head[:n]), in), source, done)
	go r.copyDelayed(in, out, source, done)
	<-done
}

// sourceOf finds the sender of a Raft request by its X-PeerURLs header.
func (r *relay) sourceOf(head []byte) *member {
	for _, m := range r.cluster.members {
		if bytes.Contains(head, []byte(url(m.peer))) {
			return m
		}
	}
	return nil
}

// copyDelayed holds data back during a partition, and delivers it afterwards, as TCP does.
func (r *relay) copyDelayed(to io.Writer, from io.Reader, source *member, done chan<- struct{}) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 32<<10)
		for {
			n, err := from.Read(buffer)
			chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(*rtt / 2)}
			if err != nil {
				return
			}
		}
	}()
	for chunk := range chunks {
		time.Sleep(time.Until(chunk.due))
		for r.member.partitioned.Load() || source != nil && source.partitioned.Load() {
			time.Sleep(5 * time.Millisecond)
		}
		if _, err := to.Write(chunk.data); err != nil {
			break
		}
	}
	done <- struct{}{}
	for range chunks {
	}
}

// reset closes the connections from a member, and returns their number. With refuse, it closes new ones until the next reset.
func (r *relay) reset(source *member, refuse bool) (closed int) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.refused = nil
	if refuse {
		r.refused = source
	}
	for conn, from := range r.links {
		if from == source {
			conn.Close()
			closed++
		}
	}
	return closed
}

func (r *relay) allow() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.refused = nil
}
