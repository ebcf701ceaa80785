package main

import (
	"sync"
	"time"
)

var epoch = time.Now()

// A timeline holds latencies by the second in which their requests were due.
type timeline struct {
	mutex   sync.Mutex
	seconds [][]float32
	ended   time.Time
}

func secondOf(moment time.Time) int { return max(0, int(moment.Sub(epoch)/time.Second)) }

func (t *timeline) since(due time.Time) {
	now, second := time.Now(), secondOf(due)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for len(t.seconds) <= second {
		t.seconds = append(t.seconds, nil)
	}
	t.seconds[second], t.ended = append(t.seconds[second], float32(now.Sub(due).Seconds()*1e3)), now
}

// between returns the milliseconds of the requests that were due in the seconds of both moments, or between them.
func (t *timeline) between(from, to time.Time) (milliseconds []float64) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for second := secondOf(from); second <= min(secondOf(to), len(t.seconds)-1); second++ {
		for _, took := range t.seconds[second] {
			milliseconds = append(milliseconds, float64(took))
		}
	}
	return milliseconds
}

// last returns when the last request ended.
func (t *timeline) last() time.Time {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.ended
}
