package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

const (
	compactionTimeout   = 10 * time.Minute
	finishedCompactions = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count"
	compactionTime      = "longest compaction (s)"
	latencyAtSecond     = "p99 write in second %d (ms)"
)

// compaction runs the load of nodes without an incident, and also reports each second, counted from the first compaction.
func compaction(r run) []figure {
	t := newTraffic(r)
	defer t.Close()
	defer t.logProgress()()
	check(t.duration() > t.firstCompaction(), "the run would end before the first compaction, after %v", t.firstCompaction())
	meter := t.startMeter()
	t.run(func() {})
	meter.stop()
	t.verify(t.admin)
	figures := append(t.outcome(), t.phases(span{}, &meter.idle)...)
	// The first and the last second are incomplete.
	for second := secondOf(t.start) + 1; second < secondOf(t.writes.last()); second++ {
		if writes := t.writes.where(func(other int) bool { return other == second }); len(writes) > 0 {
			figures = append(figures, figure{fmt.Sprintf(latencyAtSecond, second-secondOf(t.compactions[0].from)), percentile(writes, 99)})
		}
	}
	return figures
}

// A span has the resolution of a timeline.
type span struct{ from, to time.Time }

func (s span) contains(second int) bool {
	return secondOf(s.from) <= second && second <= secondOf(s.to)
}

func (t *traffic) compactRegularly(running context.Context) {
	for due := t.start.Add(t.firstCompaction()); ; due = due.Add(t.period) {
		select {
		case <-running.Done():
			return
		// After an overlong compaction, the end of the run must get the lock before the next one.
		case <-time.After(max(time.Until(due), 100*time.Millisecond)):
		}
		t.compacting.Lock()
		if running.Err() != nil {
			t.compacting.Unlock()
			return
		}
		start := time.Now()
		if err := t.compact(); err != nil {
			progress("a compaction failed: %v", err)
			t.failedOthers.Add(1)
		} else {
			progress("compacted in %.1f s", time.Since(start).Seconds())
		}
		t.compactions = append(t.compactions, span{start, time.Now()})
		t.compacting.Unlock()
	}
}

// compact returns when all members have finished. It learns that from their metrics: an API server does not request a physical
// compaction, for which a member may hurry.
func (t *traffic) compact() error {
	deadline := time.Now().Add(compactionTimeout)
	finished := make([]float64, len(t.members))
	awaitFurther := func(compactions float64) error {
		for n, m := range t.members {
			// A restart resets the count.
			for ; !m.wasKilled.Load(); time.Sleep(500 * time.Millisecond) {
				text, ok := harness.Get(m.MetricsURL + "/metrics")
				count := sumMetric(text, finishedCompactions)
				if ok && count >= finished[n]+compactions {
					finished[n] = count
					break
				}
				if time.Now().After(deadline) {
					return fmt.Errorf("%s has not finished after %v", m.Name, compactionTimeout)
				}
			}
		}
		return nil
	}
	if err := awaitFurther(0); err != nil {
		return err
	}
	if err := t.history.compact(t.admin); err != nil {
		return err
	}
	return awaitFurther(1)
}

// phases compares the time during compactions with the time between them. The latter excludes the start of an API server, which
// would flatter the ratio. A phase without writes has no further figures.
func (t *traffic) phases(apiServerStart span, idle *timeline) []figure {
	longest := 0.0
	for _, s := range t.compactions {
		longest = max(longest, s.to.Sub(s.from).Seconds())
	}
	figures := []figure{{"compactions", float64(len(t.compactions))}, {compactionTime, longest}}
	describe := func(name string, includes func(second int) bool) (p99 float64) {
		writes := t.writes.where(includes)
		figures = append(figures, figure{"writes " + name, float64(len(writes))})
		if len(writes) == 0 {
			return 0
		}
		p99 = percentile(writes, 99)
		figures = append(figures, figure{"p99 write " + name + " (ms)", p99}, figure{"longest write " + name + " (ms)", slices.Max(writes)})
		if reads := t.reads.where(includes); len(reads) > 0 {
			figures = append(figures, figure{"p99 get " + name + " (ms)", percentile(reads, 99)})
		}
		if samples := idle.where(includes); len(samples) > 0 {
			figures = append(figures, figure{"idle CPU " + name + " (%)", mean(samples)})
		}
		return p99
	}
	compacts := func(second int) bool {
		return slices.ContainsFunc(t.compactions, func(s span) bool { return s.contains(second) })
	}
	describe("during the start of an API server", apiServerStart.contains)
	during := describe("during compactions", compacts)
	between := describe("between compactions", func(second int) bool { return !compacts(second) && !apiServerStart.contains(second) })
	if during > 0 && between > 0 {
		figures = append(figures, figure{"p99 write during compactions, relative to between them", during / between})
	}
	return figures
}

func compactionRate(r run) []figure {
	c := startCluster(r, 3)
	defer c.Close()
	objects, bytes, client := r.number("objects"), r.number("bytes"), c.members[0].client
	// The old versions lie between new ones, as in a store that has run for a while.
	c.inBatches(2*objects, 100, func(n int) clientv3.Op {
		return clientv3.OpPut(podKey(n/200*100+n%100), podValue(bytes))
	})
	revision := must(client.Put(background, "last", "")).Header.Revision
	var writes atomic.Int64
	for n := range 20 {
		defer every(0, func(turn int) {
			must(c.members[n%3].client.Put(background, podKey((20*turn+n)%objects), noise[:valueBytes]))
			writes.Add(1)
		})()
	}
	rateDuring := func(wait func()) (rate, seconds float64) {
		before, start := writes.Load(), time.Now()
		wait()
		seconds = time.Since(start).Seconds()
		return float64(writes.Load()-before) / seconds, seconds
	}
	before, _ := rateDuring(func() { time.Sleep(r.duration()) })
	during, took := rateDuring(func() {
		must(client.Compact(background, revision))
		for c.sumMetric(finishedCompactions) < 3 {
			time.Sleep(200 * time.Millisecond)
		}
	})
	after, _ := rateDuring(func() { time.Sleep(r.duration()) })
	between := (before + after) / 2
	return []figure{{"writes per second between compactions", between}, {"writes per second during a compaction", during},
		{"the latter, relative to the former", during / between}, {compactionTime, took}}
}
