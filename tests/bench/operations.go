package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// small has 100 clients on 10 connections to three members. Each waits for a response before its next request.
func small(r run) (figures []figure) {
	c := startCluster(r, 3)
	defer c.Close()
	var connections []*clientv3.Client
	for n := range 10 {
		connections = append(connections, c.connect(c.members[n%3]))
	}
	saturate := func(name string, request func(client *clientv3.Client, key string)) {
		var count atomic.Int64
		start := time.Now()
		total := c.measure(func() {
			concurrently(100, 100, func(n int) {
				for key := fmt.Sprint("key", n); time.Since(start) < r.duration(); count.Add(1) {
					request(connections[n%10], key)
				}
			})
		})
		figures = append(figures, figure{"cluster CPU per " + name + " (µs)", 3 * total.cpuSeconds * 1e6 / float64(count.Load())},
			figure{name + "s per second", float64(count.Load()) / time.Since(start).Seconds()})
	}
	saturate("put", func(client *clientv3.Client, key string) { must(client.Put(background, key, noise[:256])) })
	saturate("get", func(client *clientv3.Client, key string) {
		check(len(must(client.Get(background, key)).Kvs) == 1, "%s is missing", key)
	})
	return figures
}

// filled holds each side's member between the rounds of restart, because filling it takes much longer than they do.
var filled = map[string]*cluster{}

// fill starts one member with values of 10 KB.
func fill(r run) *cluster {
	r.dir = must(os.MkdirTemp(*dataDir, "bench"))
	c := newCluster(r, 1)
	afterScenario = append(afterScenario, func() {
		c.Close()
		os.RemoveAll(c.dir)
		delete(filled, r.binaries)
	})
	if r.has("disk") {
		c.mountVolumes(3000 + r.number("megabytes"))
	}
	c.start()
	client := c.members[0].client
	concurrently(8, r.number("megabytes"), func(n int) {
		var puts []clientv3.Op
		for k := range 100 {
			// As in Kubernetes, the order of the keys is not that of their writes.
			puts = append(puts, clientv3.OpPut(podKey(100*n+k), noise[:10_000]))
		}
		must(client.Txn(background).Then(puts...).Commit())
	})
	// Enough entries for a disk snapshot, without which etcd would read its whole WAL.
	concurrently(100, 12_000, func(int) { must(client.Put(background, "key", noise[:256])) })
	return c
}

func restart(r run) []figure {
	if filled[r.binaries] == nil {
		filled[r.binaries] = fill(r)
	}
	c := filled[r.binaries]
	took := c.restart(c.members[0])
	c.checkKeyCount(100 * r.number("megabytes"))
	return []figure{{"restart (s)", took}}
}

func etcdctl(r run) []figure {
	c := startCluster(r, 1)
	defer c.Close()
	arguments := []string{"--endpoints=" + c.members[0].ClientURL, "get", "key"}
	if r.has("tls") {
		arguments = append(arguments, "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem")
	}
	var calls latencies
	for range r.number("calls") {
		command, start := exec.Command(c.binary("etcdctl"), arguments...), time.Now()
		command.Dir = c.dir
		output, err := command.CombinedOutput()
		check(err == nil, "etcdctl: %v: %s", err, output)
		calls.since(start)
	}
	return []figure{{"etcdctl get (ms)", median(calls.milliseconds)}}
}

// churn updates a part of the objects in each cycle, in the same random order on both sides, and then compacts.
func churn(r run) []figure {
	c := startCluster(r, 1)
	defer c.Close()
	m, random := c.members[0], rand.New(rand.NewPCG(1, 2))
	total := c.measure(func() {
		for cycle := range r.number("cycles") {
			order := random.Perm(r.number("objects"))
			if cycle > 0 {
				order = order[:len(order)*r.number("percent")/100]
			}
			sizes := slices.Repeat([]int{r.number("bytes")}, len(order))
			for n := range sizes {
				if r.has("mixed") {
					sizes[n] = 1 + random.IntN(2*sizes[n])
				}
			}
			concurrently(20, len(order), func(n int) { must(m.client.Put(background, podKey(order[n]), podValue(sizes[n]))) })
			c.compactAll()
		}
	})
	size := must(m.client.Status(background, m.ClientURL)).DbSize
	return []figure{{"database (MB)", float64(size) / 1e6}, {"written (MB)", total.writtenMB}, {"peak anonymous memory (MiB)", total.peakMiB}}
}
