// Command gray makes members of a real cluster half work, and reports what etcd's Go client sees with all endpoints.
// See docs/internals/testing.md.
package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"quorate/tests/harness"
)

var (
	memberList = flag.String("members", "", "one etcd binary per member, comma-separated")
	faults     = flag.String("faults", "", "the binary of tests/suites/faults")
	useTLS     = flag.Bool("tls", false, "use mTLS between members and for clients")
	strict     = flag.Bool("strict", false, "exit with status 1 if a scenario misses its target")
	grace      = flag.Duration("grace", 10*time.Second, "requests that start this soon after a fault may fail")
	duration   = flag.Duration("duration", 8*time.Second, "how long a fault lasts after the grace period; how long a calm-* or flap runs")
	valueBytes = flag.Int("value-bytes", 3000, "the size of each written value")
	logDir     = flag.String("logs", "", "keep the members' logs in subdirectories of this one")
)

// A scenario returns its result as text, and whether it met its target.
type scenario func(*cluster) (string, bool)

var scenarios = map[string]scenario{
	"slow-follower": slow(1), "slow-leader": slow(0), "flap": flap, "zones": zones,
	"calm-cpu": calm(saturateCPU), "calm-flood": calm(flood),
	"calm-loss":  calm(impairAll(harness.Path{LossPercent: 10})),
	"calm-delay": calm(impairAll(harness.Path{Delay: 30 * time.Millisecond})),
}

func main() {
	var faultNames, others []string
	for name := range scenarios {
		others = append(others, name)
	}
	slices.Sort(others)
	for _, f := range harness.GrayFaults {
		scenarios[f.Name], faultNames = fault(f), append(faultNames, f.Name)
	}
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: gray -faults FAULTS -members ETCD,ETCD,ETCD [FLAG...] SCENARIO...")
		fmt.Fprintln(os.Stderr, "scenarios:", strings.Join(others, " "), "and these, which `faults` stands for:", strings.Join(faultNames, " "))
		flag.PrintDefaults()
	}
	flag.Parse()
	names, binaries := flag.Args(), strings.Split(*memberList, ",")
	if at := slices.Index(names, "faults"); at >= 0 {
		names = slices.Replace(names, at, at+1, faultNames...)
	}
	if len(names) == 0 || len(binaries) < 3 || *faults == "" || slices.ContainsFunc(names, func(name string) bool { return scenarios[name] == nil }) {
		flag.Usage()
		os.Exit(2)
	}
	network, missed := harness.NewNetwork(*faults, len(binaries)), false
	for _, name := range names {
		result, ok := run(name, network, binaries)
		fmt.Printf("%-16s %-6s %s\n", name, map[bool]string{true: "ok", false: "MISSED"}[ok], result)
		missed = missed || !ok
	}
	if missed && *strict {
		os.Exit(1)
	}
}

func run(name string, network *harness.Network, binaries []string) (string, bool) {
	c := newCluster(name, network, binaries)
	defer c.Close()
	return scenarios[name](c)
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

var check, await = harness.Check, harness.Await
