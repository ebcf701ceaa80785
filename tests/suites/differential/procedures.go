package main

import (
	"context"
	"os"
	"slices"
	"time"

	"quorate/tests/harness"
)

const rollingRestartName = "rolling-restart"

// A procedure acts on the members' processes. Its result runs after the fault's duration.
type procedure func(c *harness.Cluster, target *harness.Member) (heal func())

func processFaults() []fault {
	follower := func(name string) harness.GrayFault { return harness.GrayFault{Name: name} }
	leader := func(name string) harness.GrayFault { return harness.GrayFault{Name: name, AtLeader: true} }
	return []fault{
		{GrayFault: follower("kill"), procedure: kill, duration: lastingDuration},
		{GrayFault: leader("leader-kill"), procedure: kill, duration: lastingDuration},
		{GrayFault: follower("freeze-3s"), procedure: freeze, duration: 3 * time.Second},
		{GrayFault: follower("freeze"), procedure: freeze, duration: lastingDuration},
		{GrayFault: leader("leader-freeze"), procedure: freeze, duration: lastingDuration},
		{GrayFault: follower("freeze-compacted"), procedure: freeze, duration: lastingDuration, compacts: true},
		{GrayFault: follower(rollingRestartName), procedure: rollingRestart},
		{GrayFault: follower("replacement"), procedure: replace, duration: 8 * time.Second},
	}
}

func kill(_ *harness.Cluster, target *harness.Member) func() {
	check(!target.Exited(), "%s has already exited", target.Name)
	target.Kill()
	return target.Restart
}

func freeze(_ *harness.Cluster, target *harness.Member) func() {
	target.Freeze()
	return target.Thaw
}

func rollingRestart(c *harness.Cluster, target *harness.Member) func() {
	for offset := range memberCount {
		c.Members[(slices.Index(c.Members, target)+offset)%memberCount].Restart()
		time.Sleep(2 * time.Second)
	}
	return func() {}
}

// replace puts an empty learner at the member's address. Its result promotes that learner.
func replace(c *harness.Cluster, target *harness.Member) func() {
	id := responders(target.ClientURL)[0]
	admin := connect(c.Members[(slices.Index(c.Members, target)+1)%memberCount].ClientURL)
	c.Cleanup(func() { admin.Close() })
	target.Kill()
	retry("the member is removed", func(ctx context.Context) error {
		_, err := admin.MemberRemove(ctx, id)
		return err
	})
	retry("a learner is added", func(ctx context.Context) error {
		added, err := admin.MemberAddAsLearner(ctx, []string{target.PeerURL})
		if err == nil {
			id = added.Member.ID
		}
		return err
	})
	noError(os.RemoveAll(target.DataDir))
	target.Flags = append(target.Flags, "--initial-cluster-state=existing")
	target.Start()
	return func() {
		retry("the learner is promoted", func(ctx context.Context) error {
			_, err := admin.MemberPromote(ctx, id)
			return err
		})
	}
}
