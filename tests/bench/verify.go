package main

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const heldLeases = 1000

// verifyList reads a prefix in pages at one revision. It must hold exactly the acknowledged keys, each at least as new as that.
func verifyList(client *clientv3.Client, prefix string, acknowledged map[string]int64) {
	var newest int64
	revision := must(list(background, client, prefix, func(page *clientv3.GetResponse) {
		for _, kv := range page.Kvs {
			known, expected := acknowledged[string(kv.Key)]
			check(expected, "the list has an unknown or repeated key %s", kv.Key)
			check(known <= kv.ModRevision, "the list has %s at %d, but %d was acknowledged", kv.Key, kv.ModRevision, known)
			delete(acknowledged, string(kv.Key))
			newest = max(newest, kv.ModRevision)
		}
	}, clientv3.WithLimit(500)))
	check(newest <= revision, "the list at revision %d has an object of revision %d", revision, newest)
	check(len(acknowledged) == 0, "the list at revision %d lacks %d objects", revision, len(acknowledged))
}

// holdLeases grants leases with a TTL of 10 s, and renews all on one stream every second, at each member in turn. The returned function
// stops that, and checks that none has expired.
func (c *cluster) holdLeases() (verify func()) {
	ids := make([]clientv3.LeaseID, heldLeases)
	concurrently(100, len(ids), func(n int) { ids[n] = must(c.members[0].client.Grant(background, 10)).ID })
	stop := every(time.Second, func(n int) { renew(c.members[n%len(c.members)].client, ids) })
	return func() {
		stop()
		alive := map[clientv3.LeaseID]bool{}
		for _, lease := range must(c.members[0].client.Leases(background)).Leases {
			alive[lease.ID] = true
		}
		for _, id := range ids {
			check(alive[id], "lease %x was lost", id)
		}
	}
}

func renew(client *clientv3.Client, ids []clientv3.LeaseID) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))
	sendAll(stream, len(ids), func(n int) *pb.LeaseKeepAliveRequest { return &pb.LeaseKeepAliveRequest{ID: int64(ids[n])} })
	for _, id := range ids {
		response := must(stream.Recv())
		check(response.ID == int64(id) && response.TTL > 0, "lease %x was lost: %v", id, response)
	}
}
