package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"quorate/tests/harness"
)

// stable disturbs one follower under load: its connections to the leader are reset or refused, and it is restarted every
// 50 rounds. The term must not change.
func stable(c *cluster) {
	check(!*useTLS, "the relay cannot tell members apart under TLS")
	leader, term := c.awaitLeader()
	follower, healthy := c.without(leader)[0], c.without(leader)[1]
	var puts tally
	var running sync.WaitGroup
	stop := paced(10*time.Millisecond, &running, func(int) {
		puts.run(func(ctx context.Context) error { _, err := healthy.client.Put(ctx, "stable", "v"); return err })
	})
	started, restarts := time.Now(), 0
	for round := range *rounds {
		await("the follower is connected", func() bool { return leader.Relay.Reset(follower.Member) > 0 })
		leader.Relay.Impair(follower.Member, harness.Link{Cut: round%2 == 0})
		if round%4 < 2 {
			follower.Relay.Reset(leader.Member)
		}
		time.Sleep(150 * time.Millisecond)
		leader.Relay.Impair(follower.Member, harness.Link{})
		if round%50 == 1 {
			follower.Kill()
			c.restart(follower)
			c.awaitLeader()
			restarts++
		}
		time.Sleep(150 * time.Millisecond)
	}
	time.Sleep(time.Until(started.Add(*duration)))
	stop()
	running.Wait()
	_, after := c.awaitLeader()
	fmt.Printf("%d resets or refusals and %d restarts in %v: %d new terms\n", *rounds, restarts, time.Since(started).Round(time.Second), after-term)
	fmt.Printf("puts at another follower: %v\n", &puts)
	check(after == term && puts.failed() == 0, "a healthy leader was disturbed")
}
