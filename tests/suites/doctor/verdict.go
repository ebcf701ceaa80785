package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// With -quick, a fault needs three right runs, one for each victim, and three more for each wrong one. The third wrong run fails it.
// A rule that is right half of the time then fails 84% of the undisturbed tests, and one that is always wrong about one victim fails them all.
// One that is right 19 times of 20 fails 1%.
const (
	rightPerWrong = 3
	maxWrong      = 2
	maxDisturbed  = 8
)

type outcome struct {
	problem       string
	wasOverloaded bool
	// The doctor named a slowdown before the injected fault.
	namesSlowdown bool
	took          time.Duration
}

type result struct {
	sync.Mutex
	// With -quick, a disturbed run is repeated, and does not count among the runs.
	right, runs, disturbed int
	longest                time.Duration
	lastProblem            string
}

func (r *result) add(name string, o outcome) {
	r.Lock()
	defer r.Unlock()
	r.longest = max(r.longest, o.took)
	// A severe overload can cause any finding, but that excuses only one run.
	isDisturbed := o.problem != "" && o.wasOverloaded && (o.namesSlowdown || r.disturbed == 0)
	if isDisturbed {
		r.disturbed++
	}
	if !isDisturbed || !*quick {
		r.runs++
	}
	if o.problem == "" {
		r.right++
	} else {
		r.lastProblem = o.problem
		fmt.Fprintf(os.Stderr, "%s: %s\n", name, o.problem)
	}
}

func (r *result) passesQuickly() bool { return r.right >= rightPerWrong*(r.runs-r.right+1) }

// repeat runs a fault until -quick has a verdict, or more runs were disturbed than are tolerated.
func (r *result) repeat(f fault, tolerated int) {
	for !r.passesQuickly() && r.runs-r.right <= maxWrong && r.disturbed <= tolerated {
		r.add(f.name, try(f, r.runs))
	}
}

func (r *result) hasPassed() bool {
	if *quick {
		return r.passesQuickly()
	}
	return 20*r.right >= 19*r.runs
}

// isSlowdown reports whether a lack of CPU time on this machine can cause the finding, which is an ID and a member.
func isSlowdown(finding string) bool {
	id, _, _ := strings.Cut(finding, " ")
	return slices.Contains([]string{"slow-link", "slow-disk", "cpu-starved", "requests-slow"}, id)
}

var lastOverload atomic.Pointer[time.Time]

// watchForOverload notes when this process wakes up late. It relays the members' traffic, so their links are then really slow.
func watchForOverload() {
	const interval, tolerance = 5 * time.Millisecond, 20 * time.Millisecond
	for {
		before := time.Now()
		time.Sleep(interval)
		if now := time.Now(); now.Sub(before) > interval+tolerance {
			lastOverload.Store(&now)
		}
	}
}

func wasOverloadedSince(start time.Time) bool {
	last := lastOverload.Load()
	return last != nil && last.After(start)
}
