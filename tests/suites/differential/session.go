package main

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"
)

// The kinds of harm, which index [cell.Counts].
const (
	failedCalls = iota
	endedStreams
	unexpectedResponses
	lostLeases
	harmKinds
)

var harmNames = [harmKinds]string{"failed calls", "ended streams", "unexpected responses", "lost leases"}

// A cell is the outcome of one trial for one client.
type cell struct {
	Calls  int
	Counts [harmKinds]int
	// Examples describes the first case of each count.
	Examples [harmKinds]string
	// LastFailure is when the last failed call started, in seconds after the start of the fault.
	LastFailure float64
}

func (c *cell) count(kind int, example string) {
	if c.Counts[kind]++; c.Counts[kind] == 1 {
		c.Examples[kind] = example[:min(len(example), 200)]
	}
}

type call struct {
	method     string
	start, end time.Time
	failure    string
}

type stream struct {
	source string
	// The highest version or proclamation so far.
	position int
}

// A session is one client in one trial. It checks and counts the reports of its [library].
type session struct {
	client
	id      string
	process *library

	mutex       sync.Mutex
	opened      bool
	openFailure string
	calls       []call
	streams     map[string]*stream
	ended       map[string]bool
	// Whether each lease is lost.
	leases map[int64]bool
	cell   cell
}

func openSession(c client, id string, process *library, copies int, endpoints []string) *session {
	s := &session{client: c, id: id, process: process, streams: map[string]*stream{}, ended: map[string]bool{}, leases: map[int64]bool{}}
	process.sessions.Store(id, s)
	process.send(id, "open", copies, strings.Join(endpoints, ","))
	return s
}

func (s *session) close() {
	s.process.sessions.Delete(s.id)
	s.process.send(s.id, "close")
}

func (s *session) receive(report string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	kind, arguments, _ := strings.Cut(strings.TrimSpace(report), " ")
	subject, detail, _ := strings.Cut(arguments, " ")
	switch kind {
	case "opened":
		s.opened, s.openFailure = true, arguments
	case "done":
		c := &s.calls[must(strconv.Atoi(subject))]
		c.end, c.failure = time.Now(), detail
	case "stream":
		s.streams[subject] = &stream{source: detail}
	case "event":
		s.receiveEvent(subject, must(strconv.Atoi(detail)))
	case "empty":
		s.cell.count(unexpectedResponses, subject+": no events")
	case "ended":
		s.endStream(subject, detail)
	case "lease":
		s.leases[must(strconv.ParseInt(subject, 10, 64))] = false
	case "lost":
		s.loseLease(must(strconv.ParseInt(subject, 10, 64)), "the client gave up")
	default:
		panic(fmt.Sprintf("%s sent an unknown report: %s", s.name, report))
	}
}

func (s *session) receiveEvent(name string, number int) {
	stream := s.streams[name]
	// An observer may skip proclamations.
	isGap := number > stream.position+1 && stream.source != electionSource
	if isGap || number <= stream.position {
		s.cell.count(unexpectedResponses, fmt.Sprintf("%s: event %d after %d", name, number, stream.position))
	}
	stream.position = max(stream.position, number)
}

func (s *session) endStream(name, reason string) {
	if !s.ended[name] {
		s.ended[name] = true
		s.cell.count(endedStreams, name+": "+reason)
	}
}

func (s *session) loseLease(id int64, reason string) {
	if !s.leases[id] {
		s.leases[id] = true
		s.cell.count(lostLeases, reason)
	}
}

// startCall alternates between writes and reads.
func (s *session) startCall() {
	s.mutex.Lock()
	number := len(s.calls)
	method := []string{"put", "get"}[number%2]
	s.calls = append(s.calls, call{method: method, start: time.Now(), failure: "no response"})
	s.mutex.Unlock()
	s.process.send(s.id, method, number)
}

// The caller of the remaining methods holds the mutex.

// workedSince reports whether a write and a read have succeeded that started after this time.
func (s *session) workedSince(since time.Time) bool {
	succeeded := map[string]bool{}
	for _, c := range s.calls {
		if c.start.After(since) && c.failure == "" {
			succeeded[c.method] = true
		}
	}
	return len(succeeded) == 2
}

func (s *session) hasNoCallInFlight() bool {
	for _, c := range s.calls {
		if c.end.IsZero() {
			return false
		}
	}
	return true
}

// streamsBehind names the open streams that have not reached the position of their source.
func (s *session) streamsBehind(positions map[string]int) (behind []string) {
	for name, stream := range s.streams {
		if !s.ended[name] && stream.position < positions[stream.source] {
			behind = append(behind, name)
		}
	}
	return behind
}

// countCalls ignores the calls that ended before the fault.
func (s *session) countCalls(faultStart time.Time) {
	for _, c := range s.calls {
		if !c.end.IsZero() && c.end.Before(faultStart) {
			continue
		}
		s.cell.Calls++
		if c.failure != "" {
			s.cell.LastFailure = c.start.Sub(faultStart).Round(100 * time.Millisecond).Seconds()
			s.cell.count(failedCalls, fmt.Sprintf("%s at %.1f s: %s", c.method, s.cell.LastFailure, c.failure))
		}
	}
}
