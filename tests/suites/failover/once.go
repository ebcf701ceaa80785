package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// once sends unconditional puts of unique values for one key to every member. The key's history must hold each acknowledged value
// exactly once, and any other value at most once.
func once(c *cluster) {
	var survivors, victims tally
	var acknowledged sync.Map
	var running sync.WaitGroup
	for round := range *rounds {
		leader, term := c.awaitLeader()
		var clients []*clientv3.Client
		for _, m := range c.members {
			clients = append(clients, m.client)
		}
		stop := paced(10*time.Millisecond, &running, func(n int) {
			at, value, puts := n%len(clients), fmt.Sprint(round, "/", n), &survivors
			if c.members[at] == leader {
				puts = &victims
			}
			if puts.run(func(ctx context.Context) error { _, err := clients[at].Put(ctx, "once", value); return err }) {
				acknowledged.Store(value, true)
			}
		})
		time.Sleep(100*time.Millisecond + rand.N(100*time.Millisecond))
		heal := c.inject(round, leader)
		witness := c.without(leader)[0]
		await("there is a new leader", func() bool {
			status, err := witness.client.Status(context.Background(), witness.ClientURL)
			return err == nil && status.RaftTerm > term && status.Leader != 0
		})
		stop()
		// Late messages of the old leader's term should meet the retries.
		time.Sleep(rand.N(50 * time.Millisecond))
		heal()
		if *strict {
			// The next round would make a member with requests in flight the victim.
			running.Wait()
		}
	}
	running.Wait()
	c.awaitLeader()
	version, history := readHistory(c.members[0].client, "once")
	acknowledged.Range(func(value, _ any) bool {
		check(history[value.(string)], "the acknowledged put %s is lost", value)
		return true
	})
	unknown := survivors.failed() + victims.failed()
	succeeded := survivors.total + victims.total - unknown
	fmt.Printf("version %d: %d acknowledged puts, and %d of %d with an unknown outcome\n", version, succeeded, version-succeeded, unknown)
	fmt.Printf("puts at followers: %v\nputs at the leader: %v\n", &survivors, &victims)
	check(version <= succeeded+unknown, "more versions than puts")
	check(!*strict || survivors.failed() == 0, "puts failed at surviving members")
}

func readHistory(client *clientv3.Client, key string) (version int, values map[string]bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	version, values = int(must(client.Get(ctx, key)).Kvs[0].Version), map[string]bool{}
	for response := range client.Watch(ctx, key, clientv3.WithRev(1)) {
		for _, event := range response.Events {
			check(!values[string(event.Kv.Value)], "the put %s was applied twice", event.Kv.Value)
			values[string(event.Kv.Value)] = true
		}
		if len(values) >= version {
			break
		}
	}
	check(len(values) == version, "the history has %d of %d versions", len(values), version)
	return version, values
}
