// Command doctor injects faults into real clusters from outside their processes, and checks that `etcdctl doctor` names the right
// cause and member first. See docs/internals/testing.md.
package main

import (
	"flag"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/tests/harness"
)

var (
	ours     = flag.String("ours", "", "directory with Quorate's binaries")
	goBin    = flag.String("go", "", "directory with etcd's binaries")
	onEtcd   = flag.Bool("on-etcd", false, "run the members with etcd's binaries")
	runs     = flag.Int("runs", 20, "new clusters per fault")
	parallel = flag.Int("parallel", 4, "clusters at a time")
	quick    = flag.Bool("quick", false, "instead of 95% of -runs, require 3 right runs of 3, 6 of 7 or 9 of 11")
)

func main() {
	flag.Parse()
	selected := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return flag.NArg() > 0 && !slices.Contains(flag.Args(), f.name) })
	if *ours == "" || *goBin == "" || *runs < 1 || *parallel < 1 || len(selected) < flag.NArg() {
		fmt.Fprint(os.Stderr, "usage: doctor -ours DIR -go DIR [FLAG...] [FAULT...]\nFaults:")
		for _, f := range faults {
			fmt.Fprint(os.Stderr, " ", f.name)
		}
		fmt.Fprintln(os.Stderr)
		flag.PrintDefaults()
		os.Exit(2)
	}
	if *onEtcd {
		selected = slices.DeleteFunc(selected, func(f fault) bool { return f.needsQuorate })
		if len(selected) < flag.NArg() {
			fmt.Fprintln(os.Stderr, "a named fault needs Quorate members: remove it, or -on-etcd")
			os.Exit(2)
		}
	}
	harness.Timeout = time.Minute
	results := make([]result, len(selected))
	go watchForOverload()
	if *quick {
		// These clusters can overload a small machine, so a disturbed fault continues when most of them have gone.
		concurrently(*parallel, len(selected), func(n int) { results[n].repeat(selected[n], 0) })
		concurrently(min(*parallel, 2), len(selected), func(n int) { results[n].repeat(selected[n], maxDisturbed) })
	} else {
		concurrently(*parallel, *runs*len(selected), func(job int) {
			n, run := job / *runs, job%*runs
			results[n].add(selected[n].name, try(selected[n], run))
		})
	}
	fmt.Println("| fault | right | runs | disturbed runs | longest verdict (s) |\n| --- | ---: | ---: | ---: | ---: |")
	failures := ""
	for n, f := range selected {
		r := &results[n]
		fmt.Printf("| %s | %d | %d | %d | %.1f |\n", f.name, r.right, r.runs, r.disturbed, r.longest.Seconds())
		if !r.hasPassed() {
			failures += fmt.Sprintf("%s failed: %s\n", f.name, r.lastProblem)
		}
	}
	if failures != "" {
		fmt.Print(failures)
		os.Exit(1)
	}
}

func concurrently(limit, jobs int, job func(int)) {
	slots := make(chan struct{}, limit)
	var all sync.WaitGroup
	for n := range jobs {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			job(n)
		})
	}
	all.Wait()
}

// try asks the doctor once. The victim changes with the run, so it is sometimes the leader.
func try(f fault, run int) (o outcome) {
	created := time.Now()
	defer func() {
		if reason := recover(); reason != nil {
			o.problem = fmt.Sprint("cannot inject it: ", reason)
		}
		o.wasOverloaded = wasOverloadedSince(created)
	}()
	c := newCluster(run)
	defer c.stop()
	if f.prepare != nil {
		f.prepare(c)
	}
	c.start()
	if f.inject != nil {
		f.inject(c)
	}
	time.Sleep(f.lasts)
	begun := time.Now()
	first, output := c.doctor()
	o.took = time.Since(begun)
	expected := strings.TrimSpace(f.finding + " " + c.blamed)
	if *onEtcd {
		// It does not report its cgroup.
		expected = strings.Replace(expected, "cpu-throttled", "cpu-starved", 1)
	}
	if !must(path.Match(expected, first)) {
		o.problem = fmt.Sprintf("expected %q first, got %s", expected, output)
		o.namesSlowdown = isSlowdown(first)
	}
	return o
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

func check(err error) { harness.Check(err == nil, "%v", err) }

var await = harness.Await
