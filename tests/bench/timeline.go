package main

import (
	"sync"
	"time"
)

var epoch = time.Now()

// A timeline holds latencies by the second in which their requests were due, or other samples.
type timeline struct {
	mutex   sync.Mutex
	seconds [][]float32
	ended   time.Time
}

func secondOf(moment time.Time) int { return max(0, int(moment.Sub(epoch)/time.Second)) }

func (t *timeline) since(due time.Time) { t.add(due, time.Since(due).Seconds()*1e3) }

func (t *timeline) add(moment time.Time, value float64) {
	now, second := time.Now(), secondOf(moment)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for len(t.seconds) <= second {
		t.seconds = append(t.seconds, nil)
	}
	t.seconds[second], t.ended = append(t.seconds[second], float32(value)), now
}

// between returns the milliseconds of the requests that were due in the seconds of both moments, or between them.
func (t *timeline) between(from, to time.Time) []float64 { return t.where(span{from, to}.contains) }

func (t *timeline) where(includes func(second int) bool) (values []float64) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for second, samples := range t.seconds {
		if includes(second) {
			for _, value := range samples {
				values = append(values, float64(value))
			}
		}
	}
	return values
}

// last returns when the last request ended.
func (t *timeline) last() time.Time {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.ended
}
