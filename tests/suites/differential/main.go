// Command differential gives Quorate and etcd the same faults under the same clients, and reports where Quorate's clients are worse
// off. Start it with tests/suites/differential/run, which installs the clients. See docs/internals/testing.md.
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/tests/harness"
)

var (
	injector     = flag.String("faults", "", "the binary of tests/suites/faults")
	installed    = flag.String("installed", "", "the directory in which tests/suites/differential/run has installed the clients")
	clientList   = flag.String("clients", "", "comma-separated clients; empty means all")
	runs         = flag.Int("runs", 3, "how often each system gets each fault")
	parallel     = flag.Int("parallel", 6, "how many clusters run at once")
	strict       = flag.Bool("strict", false, "exit with status 1 if a cell is worse than etcd's")
	logDir       = flag.String("logs", "", "keep the logs of members, proxies and clients in this directory")
	workerID     = flag.Int("worker", 0, "internal: run the trials that arrive on standard input")
	served       = flag.String("serve", "", "internal: be the process of this library")
	useTLS       = flag.Bool("tls", false, "require mTLS; selects only the clients that ship with etcd")
	usePasswords = flag.Bool("passwords", false, "require a password; selects only the clients that ship with etcd")

	ours, etcd = newSystem("ours"), newSystem("etcd")
)

// A system is one side of the comparison.
type system struct {
	name               string
	binary, save, load *string
	saved              *json.Encoder
	results            []result
}

func newSystem(name string) *system {
	return &system{
		name:   name,
		binary: flag.String(name, "", "the server binary of this side; its etcdctl must be in the same directory"),
		save:   flag.String("save-"+name, "", "write the results of -"+name+" to this file, one line per run"),
		load:   flag.String("load-"+name, "", "read results from this file, instead of running -"+name),
	}
}

func (s *system) openFiles() {
	if *s.load != "" {
		for decoder := json.NewDecoder(bytes.NewReader(must(os.ReadFile(*s.load)))); decoder.More(); {
			var r result
			noError(decoder.Decode(&r))
			s.results = append(s.results, r)
		}
	}
	if *s.save != "" {
		s.saved = json.NewEncoder(must(os.Create(*s.save)))
	}
}

func (s *system) add(r result) {
	s.results = append(s.results, r)
	if s.saved != nil {
		noError(s.saved.Encode(r))
	}
}

func (s *system) isSelected() bool { return *s.binary != "" || *s.load != "" }

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "differential:", problem)
	flag.Usage()
	os.Exit(2)
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: tests/suites/differential/run CACHE -faults FAULTS -ours ETCD -etcd ETCD [FLAG...] [FAULT...]")
		fmt.Fprintln(os.Stderr, "faults (default: all):", strings.Join(names(allFaults()), " "))
		fmt.Fprintln(os.Stderr, "clients:", strings.Join(names(allClients), " "))
		flag.PrintDefaults()
	}
	flag.Parse()
	if *served != "" {
		serveLibrary(*served)
		return
	}
	faults := choose(allFaults(), flag.Args())
	clients := choose(allClients, strings.FieldsFunc(*clientList, func(r rune) bool { return r == ',' }))
	if *useTLS || *usePasswords {
		clients = slices.DeleteFunc(clients, func(c client) bool { return !c.isShipped() })
		check(len(clients) > 0, "-tls and -passwords support none of these clients")
	}
	if *workerID != 0 {
		serveTrials(clients)
		return
	}
	checkFlags()
	ours.openFiles()
	etcd.openFiles()
	runTrials(planTrials(faults))

	comparison := comparison{faults, clients}
	comparison.printTables()
	worse, problems := comparison.printVerdict()+comparison.printLateFailures(), comparison.printProblems()
	if problems > 0 || *strict && worse > 0 {
		os.Exit(1)
	}
}

func checkFlags() {
	for _, s := range []*system{ours, etcd} {
		switch {
		case *s.binary != "" && *s.load != "":
			usage(fmt.Sprintf("-%s and -load-%[1]s exclude each other", s.name))
		case *s.binary == "" && *s.save != "":
			usage(fmt.Sprintf("-save-%s needs -%[1]s", s.name))
		case *s.binary != "" && (*injector == "" || *installed == ""):
			usage("running a system needs -faults and -installed")
		case *strict && !s.isSelected():
			usage(fmt.Sprintf("-strict needs -%s or -load-%[1]s", s.name))
		}
	}
	if !ours.isSelected() && !etcd.isSelected() {
		usage("no system is selected")
	}
	if *runs < 1 || *parallel < 1 {
		usage("-runs and -parallel must be at least 1")
	}
}

func names[T fmt.Stringer](items []T) (names []string) {
	for _, item := range items {
		names = append(names, item.String())
	}
	return names
}

// choose returns the named items, or all if there is no name.
func choose[T fmt.Stringer](all []T, wanted []string) []T {
	for _, name := range wanted {
		if !slices.Contains(names(all), name) {
			usage(fmt.Sprintf("unknown name %q", name))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return len(wanted) > 0 && !slices.Contains(wanted, item.String()) })
}

// A trial is one run of one fault, on a new cluster.
type trial struct {
	System, Binary, Fault string
	Run                   int
}

func (t trial) String() string { return fmt.Sprintf("%s.%s.%d", t.Fault, t.System, t.Run) }

// planTrials puts the systems next to each other, so that both see the same load on the machine. It spreads the runs of a fault over
// time, so that one burst of load cannot affect them all.
func planTrials(faults []fault) (trials []trial) {
	longestFirst := slices.SortedStableFunc(slices.Values(faults), func(a, b fault) int { return cmp.Compare(b.duration, a.duration) })
	for run := 1; run <= *runs; run++ {
		for _, f := range longestFirst {
			for _, s := range []*system{ours, etcd} {
				if *s.binary != "" {
					trials = append(trials, trial{s.name, *s.binary, f.Name, run})
				}
			}
		}
	}
	return trials
}

// A worker's clients take seconds of CPU time to start.
const workerStagger = 3 * time.Second

// runTrials uses worker processes, because each network needs namespaces of its own.
func runTrials(trials []trial) {
	queue := make(chan trial, len(trials))
	for _, t := range trials {
		queue <- t
	}
	close(queue)
	var workers sync.WaitGroup
	var mutex sync.Mutex
	finished := 0
	for id := 1; id <= min(*parallel, len(trials)); id++ {
		worker := exec.Command(must(os.Executable()), slices.Concat([]string{fmt.Sprint("-worker=", id)}, os.Args[1:])...)
		worker.Stderr, worker.Env = os.Stderr, append(os.Environ(), singleThreadedGo)
		input, results := must(worker.StdinPipe()), json.NewDecoder(must(worker.StdoutPipe()))
		noError(worker.Start())
		workers.Go(func() {
			for t := range queue {
				var r result
				noError(json.NewEncoder(input).Encode(t))
				check(results.Decode(&r) == nil, "the worker exited during %v", t)
				mutex.Lock()
				map[string]*system{ours.name: ours, etcd.name: etcd}[t.System].add(r)
				finished++
				fmt.Fprintf(os.Stderr, "%d/%d %v: %s\n", finished, len(trials), t, cmp.Or(r.Problem, r.Evidence))
				mutex.Unlock()
			}
			input.Close()
			noError(worker.Wait())
		})
		time.Sleep(workerStagger)
	}
	workers.Wait()
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

func noError(err error) { check(err == nil, "%v", err) }

var check, await = harness.Check, harness.Await
