// Command shadow runs a Quorate shadow beside three etcd voters, under load from etcd's Go client. It fails if a fault of the shadow
// fails a request, raises an alarm, or keeps a voter from starting. It needs root, for the shadow's own small file system.
package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"quorate/tests/harness"
)

var (
	ours    = flag.String("ours", "", "the directory of Quorate's binaries")
	etcd    = flag.String("etcd", "", "the directory of etcd's binaries")
	latency = flag.Int("latency", 0, "instead, measure the leader's latency with and without a shadow, this many times each")
	logDir  = flag.String("logs", "", "keep the members' logs in this directory")
)

func must[T any](value T, err error) T { return harness.Must(value, err) }

var check, await = harness.Check, harness.Await

func main() {
	flag.Parse()
	if *ours == "" || *etcd == "" || flag.NArg() != 0 {
		flag.Usage()
		os.Exit(2)
	}
	*ours, *etcd = must(filepath.Abs(*ours)), must(filepath.Abs(*etcd))
	if *latency > 0 {
		run(false, measure)
		return
	}
	// The leader's own check can cause scans.
	run(false, healthy)
	run(true, killed, frozen, overQuota, diverging, full, tooSmallForSnapshot, frozenInSnapshot)
}

func run(checksHashes bool, scenarios ...func(*trial)) {
	t := newTrial(checksHashes)
	defer t.Close()
	t.start()
	for _, scenario := range scenarios {
		scenario(t)
	}
}

func healthy(t *trial) {
	t.underLoad("healthy", func() {
		t.addShadow()
		t.awaitAgreement(2)
		scans := t.votersMetric("etcd_mvcc_hash_rev_duration_seconds_count")
		t.awaitAgreement(4)
		check(t.votersMetric("etcd_mvcc_hash_rev_duration_seconds_count") == scans, "the shadow has made a voter scan its database")
		t.expectDoctor(`NOTE shadow-trial on shadow\s+(\d+) of \d+ comparisons`)
		t.run(*ours, "etcdctl", "endpoint", "health", "--cluster")
		t.restartVoter()
		refusal, _ := t.try(*ours, "etcdctl", "member", "replace", t.voters[1].Name, "--peer-urls=http://"+t.ReserveAddress(), "--dry-run")
		check(strings.Contains(refusal, "holds a learner place"), "member replace ignores the shadow: %s", refusal)

		t.put("precious/1", "value")
		revision := must(t.client.Delete(t.context(), "precious/1")).Header.Revision
		t.run(*ours, "etcdctl", "backup", "now", "--endpoints="+t.shadow.ClientURL)
		t.run(*ours, "etcdutl", "backup", "export", t.backup, "before.db", fmt.Sprint("--to-revision=", revision-1))
		t.run(*ours, "etcdctl", "snapshot", "import", "before.db", "--prefix=precious/")
		check(must(t.client.Get(t.context(), "precious/1")).Count == 1, "the deleted key is not back")
	})
}

func killed(t *trial) {
	t.underLoad("killed", func() {
		t.addShadow()
		t.awaitAgreement(1)
		t.shadow.Kill()
		t.restartVoter()
		t.expectDoctor("WARNING shadow-failed")
		t.shadow.Start()
		t.awaitAgreement(1)
	})
}

func frozen(t *trial) {
	t.underLoad("frozen", func() {
		t.shadow.Freeze()
		// More than the sockets and etcd's queues for the shadow hold.
		t.fill(30)
		t.restartVoter()
		t.expectDoctor("WARNING shadow-failed")
		t.shadow.Thaw()
		t.awaitAgreement(t.comparisons("agreed") + 1)
	})
}

func overQuota(t *trial) {
	t.underLoad("over its quota", func() {
		t.shadow.Stop()
		t.shadow.Flags = append(t.shadow.Flags, "--quota-backend-bytes=1000")
		t.shadow.Start()
		t.awaitAgreement(1)
	})
}

func diverging(t *trial) {
	t.underLoad("diverging", func() {
		t.put("canary", "the-original-value")
		t.awaitAgreement(t.comparisons("agreed") + 2)
		await("the shadow runs on changed data", func() bool {
			t.shadow.Stop()
			// Without its checksums, the shadow takes the changed value for good data.
			database := filepath.Join(t.shadow.DataDir, "member/snap/db")
			changed := strings.ReplaceAll(string(must(os.ReadFile(database))), "the-original-value", "the-diverged-value")
			check(os.WriteFile(database, []byte(changed), 0o600) == nil, "cannot change the database")
			check(os.Remove(filepath.Join(t.shadow.DataDir, "member/checksums")) == nil, "the shadow has no checksums")
			t.shadow.Start()
			t.awaitShadow()
			// If it was away for long, a snapshot from the leader has undone the change.
			return metric(t.shadow, "etcd_network_snapshot_receive_success") == 0
		})
		t.restartVoter()
		t.compact()
		t.compact()
		t.shadow.Await("reports the difference", func() bool { return t.comparisons("differed") > 0 })
		t.restartVoter()
		t.shadow.Stop()
		t.shadow.Start()
		t.expectDoctor("WARNING shadow-differs")
		t.removeShadow()
	})
}

func full(t *trial) {
	t.underLoad("full disk", func() {
		t.addShadowOnDisk("400m")
		t.awaitAgreement(1)
		filler := must(os.Create(fmt.Sprintf("/proc/%d/root%s/filler", t.shadow.PID(), t.shadow.DataDir)))
		defer filler.Close()
		for block := make([]byte, 1<<20); ; {
			if _, err := filler.Write(block); err != nil {
				break
			}
		}
		await("the shadow exits", func() bool {
			t.fill(1)
			return t.shadow.Exited()
		})
		t.restartVoter()
		t.expectDoctor("WARNING shadow-failed")
		t.removeShadow()
	})
}

func tooSmallForSnapshot(t *trial) {
	t.underLoad("no room for a snapshot", func() {
		t.fill(40)
		// Two WAL segments fit.
		t.addShadowOnDisk("140m")
		failures := func() float64 { return t.votersMetric("etcd_network_snapshot_send_failures") }
		log := filepath.Join(t.LogDir, "shadow.log")
		t.shadow.Await("gives up", func() bool { return strings.Contains(string(must(os.ReadFile(log))), "cannot store") })
		t.shadow.Await("reports its silence", func() bool { return metric(t.shadow, `quorate_state{state="silent"}`) == 1 })
		t.expectDoctor("WARNING shadow-failed")
		before := failures()
		t.expectDoctor("WARNING shadow-failed")
		check(failures() == before, "the leader keeps sending snapshots")
		t.restartVoter()
		// Without a snapshot it knows no members, and so believes none that says it was removed.
		t.shadow.Stop()
		t.removeShadow()
	})
}

func frozenInSnapshot(t *trial) {
	t.underLoad("frozen in a snapshot", func() {
		t.addShadow()
		isPartial := func(name string) bool {
			file, err := os.Stat(name)
			return err == nil && file.Size() > 1<<20
		}
		// Waiting between the checks could miss the transfer.
		for !slices.ContainsFunc(must(filepath.Glob(t.shadow.DataDir+"/member/snap/tmp*")), isPartial) {
			check(!t.shadow.Exited(), "the shadow has exited")
		}
		t.shadow.Freeze()
		transfers := func() float64 { return t.votersMetric("etcd_network_snapshot_send_inflights_total") }
		check(transfers() == 1, "%v transfers are in flight", transfers())
		await("the transfer ends", func() bool { return transfers() == 0 })
		t.restartVoter()
		t.removeShadow()
	})
}

// expectDoctor waits until the doctor's report matches, and counts all voters as working.
func (t *trial) expectDoctor(pattern string) {
	var report string
	defer func() {
		if failure := recover(); failure != nil {
			panic(fmt.Sprintf("%v; the last report:\n%s", failure, report))
		}
	}()
	await("the doctor reports "+pattern, func() bool {
		report, _ = t.try(*ours, "etcdctl", "doctor", "--endpoints="+t.Members[0].ClientURL+","+t.shadow.ClientURL)
		return regexp.MustCompile(pattern).MatchString(report) && !strings.HasPrefix(report, "CRITICAL")
	})
}

// measure alternates between the two arrangements, because this machine's other load changes.
func measure(t *trial) {
	sample := func() (p50, p99 time.Duration) {
		times := t.timeWrites(10 * time.Second)
		return times[len(times)/2], times[len(times)*99/100]
	}
	var p50s, p99s [2][]time.Duration
	for range *latency {
		for n := range 2 {
			if n == 1 {
				// A real shadow does not share the voters' disk.
				t.addShadowOnDisk("1g")
				t.awaitShadow()
			}
			t.compact()
			p50, p99 := sample()
			p50s[n], p99s[n] = append(p50s[n], p50), append(p99s[n], p99)
		}
		t.removeShadow()
	}
	report := func(name string, samples [2][]time.Duration) {
		median := func(times []time.Duration) float64 {
			return slices.Sorted(slices.Values(times))[len(times)/2].Seconds() * 1e3
		}
		without, with := median(samples[0]), median(samples[1])
		fmt.Printf("etcd %s, %s of puts at the leader: %.2f ms without a shadow, %.2f ms with one (%.2fx)\n", t.version, name, without, with, with/without)
	}
	report("p50", p50s)
	report("p99", p99s)
}
