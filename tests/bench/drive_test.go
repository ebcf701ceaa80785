package main

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"
)

func TestDriveQueue(t *testing.T) {
	for name, c := range map[string]struct {
		bytes, stride, requests int
		alternates              bool
		busy                    time.Duration
	}{
		"reads and writes share the IOPS": {bytes: 4096, stride: 4096, alternates: true, requests: 128, busy: 128 * time.Millisecond},
		"scattered requests count singly": {bytes: 4096, stride: 8192, requests: 128, busy: 128 * time.Millisecond},
		"adjacent requests merge":         {bytes: 4096, stride: 4096, requests: 2, busy: burst},
		"large requests need bandwidth":   {bytes: 1e6, stride: 1e6, requests: 512, busy: 1280 * time.Millisecond},
	} {
		d := drive{limits: driveLimits{IOPS: 1000, BytesPerSecond: 100e6, Latency: time.Millisecond}}
		var due time.Time
		for n := range 128 {
			direction := &d.counts.Read
			if c.alternates && n%2 == 1 {
				direction = &d.counts.Written
			}
			due = d.enqueue(epoch, direction, uint64(n*c.stride), c.bytes)
		}
		if requests := d.counts.Read.Requests + d.counts.Written.Requests; requests != c.requests || due.Sub(epoch) != c.busy-burst+d.limits.Latency {
			t.Errorf("%s: %d requests in %v", name, requests, due.Sub(epoch))
		}
	}
}

func TestImageKeepsDataAndReusesSpace(t *testing.T) {
	const size = 400 * pageBytes
	image, want, got := newImage(size), make([]byte, size), make([]byte, size)
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 250 {
		offset := random.IntN(size)
		part := want[offset:][:random.IntN(size-offset)]
		if step%2 == 0 {
			clear(part)
			image.discard(uint64(offset), uint64(len(part)))
		} else {
			copy(part, bytes.Repeat([]byte{byte(step), 1, 2}, len(part)/3))
			image.write(uint64(offset), part)
		}
		image.read(0, got[:offset])
		image.read(uint64(offset), got[offset:])
		if !bytes.Equal(got, want) || image.used*lineBytes > size*3/2 {
			t.Fatalf("the image differs or has grown after step %d", step)
		}
	}
}
