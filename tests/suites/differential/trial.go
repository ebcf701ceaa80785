package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/tests/harness"
)

const (
	memberCount  = 3
	callTimeout  = 5 * time.Second
	callInterval = time.Second / 3
	// The calls continue this long after a fault, because a member may treat its clients differently for some seconds.
	aftermath = 7 * time.Second
	// The limit for a client to start, and to work again after a fault.
	clientTimeout = 40 * time.Second
	// A stream that does not deliver the last event in this time counts as ended.
	deliveryTimeout = 10 * time.Second
	// The data is in memory, so only a wait for a CPU makes the syncs of a member without a fault take this long on average.
	maxHealthySync = 15 * time.Millisecond
	// With one thread, Go's scheduler wastes no CPU time on spinning.
	singleThreadedGo = "GOMAXPROCS=1"
	maxAttempts      = 3
)

// A result is the outcome of one trial.
type result struct {
	Fault string
	Cells map[string]cell
	// Evidence shows that the fault took effect.
	Evidence string
	// Problem says why the trial is not valid.
	Problem string `json:",omitempty"`
}

// A worker owns a network and one process per library, and runs one trial at a time.
type worker struct {
	network   *harness.Network
	clients   []client
	libraries map[string]*library
	clusters  int
}

func serveTrials(clients []client) {
	w := &worker{network: harness.NewNetwork(*injector, memberCount), clients: clients, libraries: map[string]*library{}}
	// The network has mounted a private tmpfs here. On a real disk, other processes would add faults of their own.
	noError(os.Setenv("TMPDIR", "/run"))
	harness.Timeout = time.Minute
	logs := cmp.Or(*logDir, os.TempDir())
	noError(os.MkdirAll(logs, 0o700))
	for _, c := range clients {
		c.addSubnet()
		if w.libraries[c.library] == nil {
			w.libraries[c.library] = startLibrary(c.library, logs)
		}
	}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var t trial
		noError(input.Decode(&t))
		noError(json.NewEncoder(os.Stdout).Encode(w.run(t)))
	}
}

// run repeats a trial only if it failed before the fault, or if the machine was overloaded. The clients' counts never cause that.
func (w *worker) run(t trial) result {
	for attempt := 1; ; attempt++ {
		e := &experiment{worker: w, fault: choose(allFaults(), []string{t.Fault})[0]}
		r := e.run(t)
		if !e.faultStart.IsZero() && !e.overloaded || attempt == maxAttempts {
			return r
		}
		fmt.Fprintf(os.Stderr, "%v starts again: %s\n", t, r.Problem)
	}
}

// An experiment is one attempt at a trial.
type experiment struct {
	*worker
	fault      fault
	cluster    *harness.Cluster
	leader     int
	source     *source
	sessions   []*session
	faultStart time.Time
	overloaded bool
}

func (e *experiment) run(t trial) (r result) {
	r.Fault = t.Fault
	defer func() {
		if failure := recover(); failure != nil {
			r.Problem = fmt.Sprint(failure)
		}
	}()
	config := harness.Config{Dir: clusterDir, TLS: certificate()}
	noError(os.RemoveAll(clusterDir))
	noError(os.Mkdir(clusterDir, 0o700))
	noError(os.Symlink(filepath.Dir(must(filepath.Abs(t.Binary))), binDir))
	if *logDir != "" {
		config.LogDir = filepath.Join(*logDir, t.String())
		noError(os.MkdirAll(config.LogDir, 0o700))
	}
	e.cluster = harness.New(config, slices.Repeat([]string{t.Binary}, memberCount)...)
	defer e.cluster.Close()
	// With a new port for each cluster, the last retries of a closed client cannot reach the next one.
	e.clusters++
	port := 3000 + e.clusters
	e.startCluster(port)
	e.openSessions(port)
	e.compact()
	r.Evidence = e.runFault()
	r.Cells = e.count()
	return r
}

func (e *experiment) startCluster(port int) {
	e.network.Place(e.cluster)
	for _, m := range e.cluster.Members {
		m.ClientURL = strings.Replace(m.ClientURL, ":2379", fmt.Sprint(":", port), 1)
		m.Flags = []string{"--listen-client-urls=" + memberURL(fmt.Sprint("0.0.0.0:", port)), "--bcrypt-cost=4"}
		m.Env = []string{singleThreadedGo}
		m.Start()
	}
	// No member is ready sooner, and polling costs CPU time.
	time.Sleep(time.Second)
	e.cluster.AwaitReady()
	await("a member leads", func() bool {
		e.leader = slices.IndexFunc(e.cluster.Members, isLeader)
		return e.leader >= 0
	})
	if *usePasswords {
		enableAuth(e.bystander().ClientURL)
	}
	e.source = &source{Client: connect(e.bystander().ClientURL)}
	e.cluster.Cleanup(func() { e.source.Close() })
	e.source.write()
}

// bystander returns the member that is neither the first leader nor the target of a fault.
func (e *experiment) bystander() *harness.Member { return e.cluster.Members[(e.leader+2)%memberCount] }

func isLeader(m *harness.Member) bool { return metric(m, "etcd_server_is_leader") == 1 }

func (e *experiment) openSessions(port int) {
	for _, c := range e.clients {
		endpoints, members := c.route(e.cluster, e.fault.Target(e.cluster, e.leader), port)
		s := openSession(c, fmt.Sprint(c.name, ".", e.clusters), e.libraries[c.library], members, endpoints)
		e.cluster.Cleanup(s.close)
		e.sessions = append(e.sessions, s)
	}
	e.require("open its streams", func(s *session) bool {
		check(s.openFailure == "", "%s did not open its streams: %s", s.name, s.openFailure)
		return s.opened
	})
}

// compact removes the revision at which the watches began, so that a quiet watch cannot resume from there.
func (e *experiment) compact() {
	var revision int64
	for range 2 {
		revision = e.source.write(tickKey)
		positions := e.source.positions()
		e.require("get an event on every stream", func(s *session) bool { return len(s.streamsBehind(positions)) == 0 })
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	must(e.source.Compact(ctx, revision))
}

// runFault returns the evidence of the fault's effect.
func (e *experiment) runFault() string {
	began := time.Now()
	ctx, stop := context.WithCancel(context.Background())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	load.Go(func() { e.source.tick(ctx, e.fault.compacts) })
	// The calls have the same times relative to the fault in every run. They start together, because members batch them, which saves CPU
	// time.
	load.Go(func() {
		for next := began.Add(callInterval / 2); sleepUntil(ctx, next); next = next.Add(callInterval) {
			for _, s := range e.sessions {
				s.startCall()
			}
		}
	})
	time.Sleep(time.Second)
	e.require("write and read before the fault", func(s *session) bool {
		// With passwords, etcd's proxy loses leases even without a fault. They are counted, so that the rest can be compared.
		isExempt := *usePasswords && s.name == "grpc-proxy"
		check(isExempt || s.cell.Counts == [harmKinds]int{}, "%s was harmed before the fault: %q", s.name, s.cell.Examples)
		return s.workedSince(began)
	})
	check(isLeader(e.cluster.Members[e.leader]), "the leader changed before the fault")
	prove := e.fault.watchEffect(e.cluster, e.cluster.Members[e.fault.Target(e.cluster, e.leader)])

	const writeAndRead = 2 * callInterval
	time.Sleep(writeAndRead - time.Since(began)%writeAndRead)
	e.faultStart = time.Now()
	heal := e.fault.inject(e.network, e.cluster, e.leader)
	time.Sleep(e.fault.duration)
	heal()
	healed := time.Now()
	time.Sleep(aftermath)
	healthySync := e.checkMachine()
	e.require("write and read after the fault", func(s *session) bool { return s.workedSince(healed) })
	return fmt.Sprintf("%s; a healthy sync took %v", prove(), healthySync)
}

// checkMachine panics if the members lacked CPU time, which is a fault of its own. It returns the mean time of a healthy sync.
func (e *experiment) checkMachine() time.Duration {
	// An overloaded member may not even serve its metrics.
	e.overloaded = true
	seconds := metric(e.bystander(), walSyncs+"_sum") / metric(e.bystander(), walSyncs+"_count")
	mean := time.Duration(seconds * float64(time.Second)).Round(100 * time.Microsecond)
	e.overloaded = mean > maxHealthySync
	check(!e.overloaded, "the machine is overloaded: a healthy sync took %v; lower -parallel", mean)
	return mean
}

func (e *experiment) count() map[string]cell {
	e.waitForAll(2*callTimeout, (*session).hasNoCallInFlight)
	// If the last tick timed out but was applied, the first of these writes changes nothing.
	e.source.write()
	e.source.write(tickKey, quietKey)
	positions := e.source.positions()
	e.waitForAll(deliveryTimeout, func(s *session) bool { return len(s.streamsBehind(positions)) == 0 })

	cells := map[string]cell{}
	for _, s := range e.sessions {
		s.mutex.Lock()
		leases := slices.Collect(maps.Keys(s.leases))
		s.mutex.Unlock()
		expired := slices.DeleteFunc(leases, func(id int64) bool { return !e.source.hasExpired(id) })

		s.mutex.Lock()
		for _, id := range expired {
			s.loseLease(id, "it expired")
		}
		for _, name := range s.streamsBehind(positions) {
			s.endStream(name, "it stays silent after the fault")
		}
		s.countCalls(e.faultStart)
		cells[s.name] = s.cell
		s.mutex.Unlock()
	}
	return cells
}

// waitForAll returns the sessions for which the condition does not hold in time. It calls the condition under the session's mutex.
func (e *experiment) waitForAll(timeout time.Duration, condition func(*session) bool) []*session {
	waiting := slices.Clone(e.sessions)
	for deadline := time.Now().Add(timeout); ; time.Sleep(50 * time.Millisecond) {
		waiting = slices.DeleteFunc(waiting, func(s *session) bool {
			s.process.checkRunning()
			s.mutex.Lock()
			defer s.mutex.Unlock()
			return condition(s)
		})
		if len(waiting) == 0 || time.Now().After(deadline) {
			return waiting
		}
	}
}

func (e *experiment) require(action string, condition func(*session) bool) {
	late := e.waitForAll(clientTimeout, condition)
	check(len(late) == 0, "%v did not %s within %v", names(late), action, clientTimeout)
}

// sleepUntil reports whether the context is still active.
func sleepUntil(ctx context.Context, until time.Time) bool {
	select {
	case <-ctx.Done():
	case <-time.After(time.Until(until)):
	}
	return ctx.Err() == nil
}
