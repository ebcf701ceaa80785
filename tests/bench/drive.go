package main

import (
	"sync"
	"time"
)

const (
	// A request of up to this size counts once, and so do adjacent ones that wait together.
	requestUnit = 256 << 10
	// An idle drive saves up its rates for this long.
	burst = 10 * time.Millisecond
)

// driveLimits apply to reads and writes together. The zero value is unlimited.
type driveLimits struct {
	IOPS, BytesPerSecond int
	Latency              time.Duration
}

type transferCounts struct{ Requests, Bytes int }

type driveCounts struct {
	Read, Written transferCounts
	// The time by which the host has delayed responses beyond the model.
	Responses                int
	TotalDelay, LongestDelay time.Duration
	CPUSeconds               float64
}

// A drive models a cloud volume. Reads and writes share one queue, which serves so many requests and bytes a second. Each request then
// takes a fixed time, during which others proceed.
type drive struct {
	mutex  sync.Mutex
	limits driveLimits
	counts driveCounts
	// The queue has spent its rates until these times.
	requestsSpent, bytesSpent time.Time
	last                      transfer
}

type transfer struct {
	direction *transferCounts
	end       uint64
	// It includes the adjacent transfers before it that count as the same request.
	bytes int
	due   time.Time
}

// enqueue returns when the response is due.
func (d *drive) enqueue(now time.Time, direction *transferCounts, offset uint64, bytes int) time.Time {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	next := transfer{direction: direction, end: offset + uint64(bytes), bytes: bytes, due: now}
	requests := (bytes + requestUnit - 1) / requestUnit
	if now.Before(d.last.due) && d.last.direction == direction && d.last.end == offset && d.last.bytes+bytes <= requestUnit {
		requests, next.bytes = 0, d.last.bytes+bytes
	}
	direction.Requests += requests
	direction.Bytes += bytes
	if d.limits.IOPS > 0 {
		spend := func(spent *time.Time, amount, rate int) (wait time.Duration) {
			wait = max(spent.Sub(now), -burst) + time.Duration(amount)*time.Second/time.Duration(rate)
			*spent = now.Add(wait)
			return wait
		}
		wait := max(0, spend(&d.requestsSpent, requests, d.limits.IOPS), spend(&d.bytesSpent, bytes, d.limits.BytesPerSecond))
		next.due = now.Add(wait + d.limits.Latency)
	}
	d.last = next
	return next.due
}

func (d *drive) countResponse(due time.Time) {
	delay := time.Since(due)
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.counts.Responses++
	d.counts.TotalDelay += delay
	d.counts.LongestDelay = max(d.counts.LongestDelay, delay)
}
