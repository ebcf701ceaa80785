package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

type trial struct {
	*harness.Cluster
	voters  []*harness.Member
	shadow  *harness.Member
	id      uint64
	backup  string
	version string
	// client is connected to the leader, which never restarts, so that etcd itself fails no request.
	client   *clientv3.Client
	restarts []time.Duration
}

// With checksHashes, the leader compares all members' hashes every two seconds, and raises an alarm if one differs.
func newTrial(checksHashes bool) *trial {
	binary := filepath.Join(*etcd, "etcd")
	c := harness.New(harness.Config{LogDir: *logDir}, binary, binary, binary)
	version := strings.Fields(string(must(exec.Command(binary, "--version").Output())))[2]
	// With a short Raft log, a new shadow needs a snapshot.
	flags := []string{
		"--snapshot-count=500", "--snapshot-catchup-entries=100", "--compact-hash-check-time=2s",
		fmt.Sprint("--feature-gates=InitialCorruptCheck=true,CompactHashCheck=", checksHashes),
	}
	if strings.HasPrefix(version, "3.5.") {
		flags = []string{
			"--snapshot-count=500", "--experimental-compact-hash-check-time=2s",
			"--experimental-initial-corrupt-check", fmt.Sprint("--experimental-compact-hash-check-enabled=", checksHashes),
		}
	}
	for _, m := range c.Members {
		m.Flags = flags
	}
	return &trial{Cluster: c, voters: slices.Clone(c.Members), version: version}
}

func (t *trial) start() {
	t.Start()
	await("a leader", func() bool {
		leader := slices.IndexFunc(t.voters, func(m *harness.Member) bool { return metric(m, "etcd_server_is_leader") == 1 })
		if leader >= 0 {
			t.voters[0], t.voters[leader] = t.voters[leader], t.voters[0]
		}
		return leader >= 0
	})
	t.client = must(clientv3.New(clientv3.Config{Endpoints: []string{t.voters[0].ClientURL}, Logger: zap.NewNop()}))
	t.shadow = t.Add(filepath.Join(*ours, "etcd"))
	t.shadow.Name = "shadow"
}

// context outlasts the server's own timeout, so that a failure shows the server's error.
func (t *trial) context() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	t.Cleanup(cancel)
	return ctx
}

func (t *trial) put(key, value string) int64 {
	return must(t.client.Put(t.context(), key, value)).Header.Revision
}

func (t *trial) fill(megabytes int) {
	for range 2 * megabytes {
		t.put(fmt.Sprint("fill/", time.Now().UnixNano()), strings.Repeat("x", 500_000))
	}
}

func (t *trial) compact() {
	must(t.client.Compact(t.context(), t.put("compacted", "now"), clientv3.WithCompactPhysical()))
	// A compaction that overlaps the next one stores no hash.
	for _, m := range t.voters[1:] {
		client := must(clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Logger: zap.NewNop()}))
		must(client.Get(t.context(), "compacted"))
		client.Close()
	}
}

func (t *trial) addShadow() {
	await("the learner is added", func() bool {
		added, err := t.client.MemberAddAsLearner(t.context(), []string{t.shadow.PeerURL})
		if err == nil {
			t.id = added.Member.ID
		}
		return err == nil
	})
	t.shadow.DataDir = filepath.Join(t.Dir, fmt.Sprintf("shadow-%x", t.id))
	check(os.Mkdir(t.shadow.DataDir, 0o700) == nil, "cannot create %s", t.shadow.DataDir)
	t.backup = "file://" + must(os.MkdirTemp(t.Dir, "backup"))
	t.shadow.Flags = []string{"--shadow", "--initial-cluster-state=existing", "--backup-to=" + t.backup}
	t.shadow.Start()
}

// addShadowOnDisk gives the shadow a file system of this size, which only it can see.
func (t *trial) addShadowOnDisk(size string) {
	mount := `for word; do case $word in --data-dir=*) mount -t tmpfs -o size=` + size + `,mode=700 none "${word#*=}" || exit; esac; done; exec "$@"`
	t.shadow.Wrapper = []string{"unshare", "--mount", "sh", "-c", mount, "sh"}
	t.addShadow()
	t.shadow.Wrapper = nil
}

// awaitShadow waits until the shadow has caught up. A learner never passes /readyz.
func (t *trial) awaitShadow() {
	t.shadow.Await("catches up", func() bool {
		_, ok := harness.Get(t.shadow.MetricsURL + "/readyz/linearizable_read")
		return ok
	})
}

func (t *trial) removeShadow() {
	must(t.client.MemberRemove(t.context(), t.id))
	await("the removed shadow exits", t.shadow.Exited)
}

// restartVoter restarts a follower as the manual does. With the initial corruption check, it asks the shadow for its hash.
func (t *trial) restartVoter() {
	follower := t.voters[1+len(t.restarts)%2]
	t.run(*ours, "etcdctl", "member", "ok-to-stop", follower.Name, "--wait", "--wait-timeout=2m")
	follower.Stop()
	started := time.Now()
	follower.Start()
	follower.AwaitReady()
	t.restarts = append(t.restarts, time.Since(started).Round(100*time.Millisecond))
}

// metric adds up the series that begin with prefix.
func metric(m *harness.Member, prefix string) float64 {
	text, _ := harness.Get(m.MetricsURL + "/metrics")
	return harness.SumSeries(text, prefix)
}

func (t *trial) votersMetric(prefix string) (sum float64) {
	for _, m := range t.voters {
		sum += metric(m, prefix)
	}
	return sum
}

func (t *trial) comparisons(result string) float64 {
	return metric(t.shadow, `quorate_shadow_comparisons_total{result="`+result+`"}`)
}

// awaitAgreement compacts until this many comparisons have agreed.
func (t *trial) awaitAgreement(count float64) {
	var compacted time.Time
	t.shadow.Await("agrees", func() bool {
		if time.Since(compacted) > time.Second {
			t.compact()
			compacted = time.Now()
		}
		check(t.comparisons("differed")+t.comparisons("disputed") == 0, "the hashes differ")
		return t.comparisons("agreed") >= count
	})
}

func (t *trial) try(directory, program string, arguments ...string) (string, error) {
	command := exec.Command(filepath.Join(directory, program), arguments...)
	command.Dir, command.Env = t.Dir, []string{}
	if !slices.ContainsFunc(arguments, func(word string) bool { return strings.HasPrefix(word, "--endpoints") }) {
		command.Env = []string{"ETCDCTL_ENDPOINTS=" + t.voters[0].ClientURL}
	}
	output, err := command.CombinedOutput()
	return string(output), err
}

func (t *trial) run(directory, program string, arguments ...string) {
	output, err := t.try(directory, program, arguments...)
	check(err == nil, "%s %v: %v\n%s", program, arguments, err, output)
}

// paced starts a request at each interval, whether or not earlier ones have finished. stop returns their times and errors.
func paced(interval time.Duration, request func(ctx context.Context, n int) error) (stop func() ([]time.Duration, []error)) {
	var running sync.WaitGroup
	var mutex sync.Mutex
	var times []time.Duration
	var failures []error
	done := make(chan struct{})
	one := func(n int) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		started := time.Now()
		err := request(ctx, n)
		mutex.Lock()
		defer mutex.Unlock()
		times = append(times, time.Since(started))
		if err != nil {
			failures = append(failures, err)
		}
	}
	running.Go(func() {
		ticks := time.Tick(interval)
		for n := 0; ; n++ {
			select {
			case <-done:
				return
			case <-ticks:
				running.Go(func() { one(n) })
			}
		}
	})
	return func() ([]time.Duration, []error) {
		close(done)
		running.Wait()
		slices.Sort(times)
		return times, failures
	}
}

func (t *trial) write(ctx context.Context, n int) error {
	_, err := t.client.Put(ctx, fmt.Sprint("load/", n%500), strings.Repeat("v", 1000))
	return err
}

func (t *trial) timeWrites(duration time.Duration) []time.Duration {
	stop := paced(5*time.Millisecond, t.write)
	time.Sleep(duration)
	times, failures := stop()
	check(len(failures) == 0, "writes failed: %v", failures)
	return times
}

func (t *trial) underLoad(name string, scenario func()) {
	restarts := len(t.restarts)
	stop := paced(10*time.Millisecond, func(ctx context.Context, n int) error {
		if n%4 != 0 {
			return t.write(ctx, n)
		}
		_, err := t.client.Get(ctx, "load/1")
		return err
	})
	scenario()
	times, failures := stop()
	check(len(failures) == 0, "%s: %d requests failed: %v", name, len(failures), failures[:min(len(failures), 3)])
	check(len(must(t.client.AlarmList(t.context())).Alarms) == 0, "%s: an alarm is raised", name)
	fmt.Printf("etcd %s, shadow %s: 0 of %d requests failed, no alarm; voters started in %v\n", t.version, name, len(times), t.restarts[restarts:])
}
