package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate/tests/harness"
)

const (
	lastingDuration = 15 * time.Second
	// Quorate judges a disk as slow after 20 s.
	slowDuration = 35 * time.Second
	slowSync     = 60 * time.Millisecond

	walSyncs = "etcd_disk_wal_fsync_duration_seconds"
)

type fault struct {
	harness.GrayFault
	duration time.Duration
	// A disk fault with a syncDelay slows the disk, instead of hanging it.
	syncDelay time.Duration
	// A procedure replaces the gray fault. It fails unless it takes effect.
	procedure procedure
	// The history is compacted after each event.
	compacts bool
}

func (f fault) String() string { return f.Name }

func allFaults() (faults []fault) {
	for _, kind := range []harness.GrayFault{{Name: "pause"}, {Name: "partition", Path: harness.Cut, In: true, Out: true}} {
		for _, seconds := range []int{1, 2, 3, 4, 6} {
			f := fault{GrayFault: kind, duration: time.Duration(seconds) * time.Second}
			f.Name = fmt.Sprintf("%s-%ds", kind.Name, seconds)
			faults = append(faults, f)
		}
	}
	for _, slow := range []harness.GrayFault{{Name: "slow-disk"}, {Name: "leader-slow-disk", AtLeader: true}} {
		faults = append(faults, fault{GrayFault: slow, duration: slowDuration, syncDelay: slowSync})
	}
	for _, gray := range harness.GrayFaults {
		faults = append(faults, fault{GrayFault: gray, duration: lastingDuration})
	}
	isolated := fault{GrayFault: harness.FindGrayFault("isolated"), duration: lastingDuration, compacts: true}
	isolated.Name = "isolated-compacted"
	return slices.Concat(faults, []fault{isolated}, processFaults())
}

func (f fault) inject(network *harness.Network, c *harness.Cluster, leader int) (heal func()) {
	if f.procedure != nil {
		return f.procedure(c, c.Members[f.Target(c, leader)])
	}
	if f.syncDelay == 0 {
		return network.Inject(f.GrayFault, c, leader)
	}
	target := c.Members[f.Target(c, leader)]
	target.DelaySyncs(f.syncDelay)
	return func() { target.DelaySyncs(0) }
}

// watchEffect reads the counters that the fault must raise. Call its result after the fault: it describes the increase, and panics if
// that is too small. The counters do not depend on how a system responds to the fault.
func (f fault) watchEffect(c *harness.Cluster, target *harness.Member) (prove func() string) {
	if f.procedure != nil {
		return func() string { return "the procedure has run" }
	}
	if f.Path != (harness.Path{}) {
		before := retransmissionTimeouts(c)
		return func() string {
			timeouts := retransmissionTimeouts(c) - before
			check(timeouts > 0, "the fault had no effect: no member's TCP retransmission timer expired")
			return fmt.Sprint(timeouts, " TCP retransmission timeouts")
		}
	}
	secondsBefore, syncsBefore := metric(target, walSyncs+"_sum"), metric(target, walSyncs+"_count")
	return func() string {
		waited, syncs := metric(target, walSyncs+"_sum")-secondsBefore, metric(target, walSyncs+"_count")-syncsBefore
		expected := f.duration.Seconds()
		if f.syncDelay > 0 {
			expected = syncs * f.syncDelay.Seconds()
		}
		// A pause begins only with the next sync, and the syncs after the fault are fast.
		check(waited > expected/2, "the fault had no effect: %.0f WAL syncs took only %.2f s", syncs, waited)
		return fmt.Sprintf("%.1f s in %.0f WAL syncs", waited, syncs)
	}
}

// retransmissionTimeouts sums the kernel's counter over the members' network namespaces.
func retransmissionTimeouts(c *harness.Cluster) (sum int) {
	for _, m := range c.Members {
		lines := strings.Split(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/net/netstat", m.PID())))), "\n")
		column := slices.Index(strings.Fields(lines[0]), "TCPTimeouts")
		sum += must(strconv.Atoi(strings.Fields(lines[1])[column]))
	}
	return sum
}

// metric returns the value of a series without labels.
func metric(m *harness.Member, name string) float64 {
	text, _ := harness.Get(m.MetricsURL + "/metrics")
	for line := range strings.Lines(text) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return must(strconv.ParseFloat(strings.TrimSpace(value), 64))
		}
	}
	panic(fmt.Sprintf("%s does not report %s", m.Name, name))
}
