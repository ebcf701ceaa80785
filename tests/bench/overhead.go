package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	quotaCount = 1000
	// Clusters take turns of this length, so that a drift of the machine affects all alike.
	turnLength = 100 * time.Millisecond
)

// A variant is a cluster with one feature on.
type variant struct {
	name      string
	flags     []string
	hasQuotas bool
}

// The first is the baseline. The second equals it, and so shows the noise.
var variants = []variant{
	{name: "baseline"},
	{name: "nothing (control)"},
	{name: "1,000 quotas", hasQuotas: true},
	{name: "audit log", flags: []string{"--audit-log=audit-NAME.log"}},
	{name: "audit log, identity excluded", flags: []string{"--audit-log=audit-NAME.log", "--audit-exclude-identities=bench"}},
	{name: "audit log, prefix excluded", flags: []string{"--audit-log=audit-NAME.log", "--audit-exclude-prefixes=/registry/"}},
}

func namespace(n int) string { return fmt.Sprint("/registry/pods/namespace-", n%quotaCount, "/") }

// overhead prints the CPU per put of each variant relative to the baseline, under the load of the scenario small with mTLS.
func overhead(duration time.Duration) {
	costs := make([][]float64, len(variants))
	for round := range *rounds {
		for n, cost := range overheadRound(duration, round) {
			costs[n] = append(costs[n], cost)
		}
	}
	fmt.Print("| enabled | cluster CPU per put (µs) | ratio | min ratio | max ratio |\n| --- | ---: | ---: | ---: | ---: |\n")
	for n, v := range variants {
		ratios := row{values: [2][]float64{costs[0], costs[n]}}.ratios()
		fmt.Printf("| %s | %s | %.3f | %.3f | %.3f |\n", v.name, number(median(costs[n])), median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
}

func overheadRound(duration time.Duration, round int) (microseconds []float64) {
	clusters, connections := make([]*cluster, len(variants)), make([][]*clientv3.Client, len(variants))
	for turn := range variants {
		n := (turn + round) % len(variants)
		dir := must(os.MkdirTemp(*dataDir, "bench"))
		defer os.RemoveAll(dir)
		c := startCluster(run{binaries: *quorateDir, dir: dir, options: map[string]string{"tls": ""}, flags: variants[n].flags}, 3)
		defer c.Close()
		if variants[n].hasQuotas {
			setQuotas(c)
		}
		for connection := range 10 {
			connections[n] = append(connections[n], c.connect(c.members[connection%3]))
		}
		clusters[n] = c
	}
	cpuSeconds := func(c *cluster) (total float64) {
		for _, m := range c.members {
			total += m.cpuSeconds()
		}
		return total
	}
	before, puts := make([]float64, len(variants)), make([]atomic.Int64, len(variants))
	for n, c := range clusters {
		before[n] = cpuSeconds(c)
	}
	for range duration / turnLength {
		for _, n := range rand.Perm(len(variants)) {
			start := time.Now()
			concurrently(100, 100, func(client int) {
				for time.Since(start) < turnLength {
					count := int(puts[n].Add(1))
					must(connections[n][client%10].Put(background, fmt.Sprint(namespace(count*7), count%10_000), noise[:253+count%7]))
				}
			})
		}
	}
	for n, c := range clusters {
		microseconds = append(microseconds, (cpuSeconds(c)-before[n])*1e6/float64(puts[n].Load()))
	}
	return microseconds
}

func setQuotas(c *cluster) {
	var quotas []map[string]any
	for n := range quotaCount {
		quotas = append(quotas, map[string]any{"prefix": namespace(n), "bytes": 100_000_000, "keys": 100_000})
	}
	settings := must(json.Marshal(map[string]any{"version": 1, "quotas": quotas}))
	must(c.members[0].client.Put(background, "/quorate/quotas", string(settings)))
}
