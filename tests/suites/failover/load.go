package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// requestTimeout exceeds the server's 7 s, so that failures show the server's error.
const requestTimeout = 10 * time.Second

// tally counts requests and their errors.
type tally struct {
	mutex   sync.Mutex
	total   int
	errors  map[string]int
	longest time.Duration
}

func (t *tally) run(request func(context.Context) error) (succeeded bool) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	started := time.Now()
	err := request(ctx)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.total++
	t.longest = max(t.longest, time.Since(started))
	if err != nil {
		if t.errors == nil {
			t.errors = map[string]int{}
		}
		t.errors[fmt.Sprintf("%.70s", err)]++
	}
	return err == nil
}

func (t *tally) failed() (sum int) {
	for _, count := range t.errors {
		sum += count
	}
	return sum
}

func (t *tally) String() string {
	text := fmt.Sprintf("%d of %d failed, longest %d ms", t.failed(), t.total, t.longest.Milliseconds())
	for _, message := range slices.Sorted(maps.Keys(t.errors)) {
		text += fmt.Sprintf("\n    %d: %s", t.errors[message], message)
	}
	return text
}

// paced starts a request at each interval until stop is called, whether or not earlier ones have finished.
func paced(interval time.Duration, running *sync.WaitGroup, request func(n int)) (stop func()) {
	done := make(chan struct{})
	running.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for n := 0; ; n++ {
			select {
			case <-done:
				return
			case <-ticker.C:
				running.Go(func() { request(n) })
			}
		}
	})
	return func() { done <- struct{}{} }
}
