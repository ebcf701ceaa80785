// Command failover removes the leader of a real cluster under load from etcd's Go client, and reports the effect on clients.
// Its scenario `encodings` compares a mixed cluster with etcd. See docs/internals/testing.md.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"quorate/tests/harness"
)

var (
	memberList = flag.String("members", "", "one etcd binary per member, comma-separated")
	rounds     = flag.Int("rounds", 10, "number of faults; encodings: thousands of requests")
	faultList  = flag.String("faults", "kill", "faults to inject in turn, comma-separated: kill, freeze, partition")
	rtt        = flag.Duration("rtt", 2*time.Millisecond, "round-trip time between members")
	useTLS     = flag.Bool("tls", false, "use mTLS between members and for clients; excludes partitions, stable and fence")
	strict     = flag.Bool("strict", false, "fail if any request at a surviving member fails")
	duration   = flag.Duration("duration", 0, "stable: keep the load running at least this long")
	logDir     = flag.String("logs", "", "keep the members' logs in this directory")
)

var scenarios = map[string]func(*cluster){"gap": gap, "once": once, "stable": stable, "fence": fence, "encodings": encodings}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: failover -members ETCD,ETCD,ETCD [FLAG...] gap|once|stable|fence|encodings")
		flag.PrintDefaults()
	}
	flag.Parse()
	scenario, binaries := scenarios[flag.Arg(0)], strings.Split(*memberList, ",")
	if scenario == nil || flag.NArg() != 1 || len(binaries) < 3 || *rounds < 1 {
		flag.Usage()
		os.Exit(2)
	}
	c := newCluster(binaries...)
	defer c.Close()
	c.start()
	scenario(c)
}

func must[T any](value T, err error) T { return harness.Must(value, err) }

var check, await = harness.Check, harness.Await
