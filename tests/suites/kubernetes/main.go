// Tells a cluster's life to a real API server on three members of etcd, and checks each step of it.
//
//	story API_SERVER BIN           what the API server, its clients and an operator do; BIN: the folder of etcd, etcdctl and etcdutl
//	story API_SERVER BIN GO_BIN    the same load on both, alternated, and what it costs
//
// Prints one line a step; panics at the first thing that is not as it should be.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"quorate/tests/harness"
)

var background = context.Background()

func main() {
	if production != "" {
		soak(os.Args[2])
		return
	}
	if os.Getenv("FAILOVER") != "" {
		failover(os.Args[2])
		return
	}
	if os.Args[2] == "--lab" {
		serveLab()
		return
	}
	if os.Getenv("QUOTA") != "" {
		quota(os.Args[2])
		return
	}
	if len(os.Args) == 4 {
		compare(os.Args[2], os.Args[3])
		return
	}
	story := &story{}
	for _, step := range []struct {
		name string
		run  func() string
	}{
		{"three members over TLS and an API server that finds them healthy", story.begin},
		{"thousands of objects are created", story.create},
		{"a list in pages is of one moment, whatever is written meanwhile", story.pages},
		{"lists at revisions of the past", story.past},
		{"of many who update the same, one wins at a time", story.conflicts},
		{"a watch begins with what is there, then sees each event in order", story.watch},
		{"custom resources", story.custom},
		{"nodes renew their leases", story.heartbeats},
		{"events expire", story.events},
		{"a collection is deleted", story.collection},
		{"the API server counts its objects and compacts their past, under a watch", story.compaction},
		{"the leader is killed, under load", story.kill},
		{"each member is restarted, under load", story.restart},
		{"each member is defragmented, under load", story.defragment},
		{"the cluster is restored from a snapshot, and its watchers start anew", story.restore},
		{"all end", story.end},
	} {
		started := time.Now()
		note := step.run()
		fmt.Printf("ok %5.1f s  %s%s\n", time.Since(started).Seconds(), step.name, note)
	}
}

func must(err error) { check(err == nil, "%v", err) }

var check, await = harness.Check, harness.Await
