package harness

import (
	"bytes"
	"io"
	"net"
	"sync"
	"time"
)

// A Link describes the faults of connections. The zero value is a working link.
type Link struct {
	// Delay applies in each direction, in addition to [Config.RoundTrip].
	Delay time.Duration
	// Cut closes open connections, and each new one.
	Cut bool
}

// A Relay is a TCP proxy on a member's advertised peer address, so it carries the connections that other members open.
//
// It identifies the source of a connection by the X-PeerURLs header of the first request, which is impossible under TLS.
type Relay struct {
	member   *Member
	listener net.Listener
	target   string

	mutex sync.Mutex
	// The nil key applies to sources without an entry.
	links map[*Member]Link
	// The source of each open connection, or nil if it is unknown.
	sources map[net.Conn]*Member
	// The limit of LimitTotal, and when the bytes that it has admitted will have passed.
	totalBytesPerSecond int
	busyUntil           time.Time
}

// LimitTotal limits all connections together, in both directions.
func (r *Relay) LimitTotal(bytesPerSecond int) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.totalBytesPerSecond = bytesPerSecond
}

// admit returns when these bytes will have passed. It makes up for up to 10 ms, because sleeps last longer than requested.
func (r *Relay) admit(bytes int) time.Time {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.totalBytesPerSecond > 0 {
		if earliest := time.Now().Add(-10 * time.Millisecond); r.busyUntil.Before(earliest) {
			r.busyUntil = earliest
		}
		r.busyUntil = r.busyUntil.Add(time.Duration(bytes) * time.Second / time.Duration(r.totalBytesPerSecond))
	}
	return r.busyUntil
}

func startRelay(m *Member) *Relay {
	advertised, listening := m.ProxyPeerURL()
	r := &Relay{member: m, listener: Must(net.Listen("tcp", advertised)), target: listening}
	r.links, r.sources = map[*Member]Link{}, map[net.Conn]*Member{}
	m.cluster.Cleanup(r.Close)
	go func() {
		for conn, err := r.listener.Accept(); err == nil; conn, err = r.listener.Accept() {
			go r.forward(conn)
		}
	}()
	return r
}

// Impair sets the faults of the connections from a member. A nil source sets the default.
func (r *Relay) Impair(source *Member, link Link) {
	Check(source == nil || r.member.cluster.TLS == nil, "a relay cannot tell members apart under TLS")
	r.mutex.Lock()
	r.links[source] = link
	r.mutex.Unlock()
	if link.Cut {
		r.reset(source)
	}
}

// reset closes the open connections from a member, or all if the source is nil.
func (r *Relay) reset(source *Member) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for conn, from := range r.sources {
		if source == nil || from == source {
			conn.Close()
		}
	}
}

// Close is a permanent one-way cut: connections to the member are refused, while it can still open its own.
func (r *Relay) Close() {
	r.listener.Close()
	r.Impair(nil, Link{Cut: true})
}

func (r *Relay) link(source *Member) Link {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	link, found := r.links[source]
	if !found {
		link = r.links[nil]
	}
	link.Delay += r.member.cluster.RoundTrip / 2
	return link
}

func (r *Relay) forward(in net.Conn) {
	defer in.Close()
	head := make([]byte, 4096)
	n, err := in.Read(head)
	if err != nil {
		return
	}
	var source *Member
	for _, m := range r.member.cluster.Members {
		if bytes.Contains(head[:n], []byte(m.PeerURL)) {
			source = m
		}
	}
	// Register before reading the link, so that a concurrent cut cannot miss this connection.
	r.mutex.Lock()
	r.sources[in] = source
	r.mutex.Unlock()
	defer func() {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		delete(r.sources, in)
	}()
	link := r.link(source)
	time.Sleep(2 * link.Delay) // the TCP handshake
	if link.Cut {
		return
	}
	out, err := net.Dial("tcp", r.target)
	if err != nil {
		return
	}
	defer out.Close()
	done := make(chan struct{}, 2)
	go r.copy(out, io.MultiReader(bytes.NewReader(head[:n]), in), source, done)
	go r.copy(in, out, source, done)
	<-done
}

// copy queues data until it is due, so that a delay does not reduce throughput.
func (r *Relay) copy(to io.Writer, from io.Reader, source *Member, done chan<- struct{}) {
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
			link := r.link(source)
			// Throttle before the queue, so that the sender gets backpressure.
			time.Sleep(time.Until(r.admit(n)))
			chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(link.Delay)}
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
	// Unblock the reader, which ends when forward closes the connections.
	for range chunks {
	}
}
