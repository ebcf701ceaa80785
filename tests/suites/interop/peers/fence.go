package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"
)

// Message types; see docs/internals/peer-protocol.md.
const (
	plainProposal  = 2
	fencedProposal = 102
)

// fence checks what the retry of a write relies on, also for etcd and earlier releases: no member accepts a fenced proposal of an
// earlier term, or forwards one.
func fence(c *cluster) {
	leader, term := c.awaitLeader()
	for index, m := range c.members {
		from := c.members[(index+1)%len(c.members)]
		propose(from, m, fencedProposal, term-1, "fenced/earlier/"+m.Name)
		if m != leader {
			propose(from, m, fencedProposal, term, "fenced/follower/"+m.Name)
		}
		// This one follows the others through the member, and shows that the encoding is valid.
		propose(from, m, plainProposal, 0, "plain/"+m.Name)
		await("a plain proposal is applied", func() bool { return must(m.client.Get(context.Background(), "plain/"+m.Name)).Count == 1 })
	}
	applied := must(leader.client.Get(context.Background(), "fenced/", clientv3.WithPrefix())).Kvs
	check(len(applied) == 0, "fenced proposals were applied: %v", applied)
	fmt.Printf("%d members ignored fenced proposals that were not theirs to accept\n", len(c.members))
}

// propose posts a Raft message with a put of this key.
func propose(from, to *member, kind, term uint64, key string) {
	number := func(field protowire.Number, value uint64) []byte {
		return protowire.AppendVarint(protowire.AppendTag(nil, field, protowire.VarintType), value)
	}
	nested := func(field protowire.Number, parts ...[]byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), bytes.Join(parts, nil))
	}
	sender := must(from.client.Status(context.Background(), from.ClientURL))
	receiver := must(to.client.Status(context.Background(), to.ClientURL))
	put, header := nested(4, nested(1, []byte(key))), nested(100, number(1, rand.Uint64()))
	entry := nested(7, nested(4, put, header))
	message := bytes.Join([][]byte{number(1, kind), number(2, receiver.Header.MemberId), number(3, sender.Header.MemberId), number(4, term), entry}, nil)
	request := must(http.NewRequest(http.MethodPost, to.ListenPeerURL+"/raft", bytes.NewReader(message)))
	request.Header.Set("X-Etcd-Cluster-ID", fmt.Sprintf("%x", receiver.Header.ClusterId))
	request.Header.Set("X-Server-Version", sender.Version)
	request.Header.Set("X-Min-Cluster-Version", "3.0.0")
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	check(response.StatusCode == http.StatusNoContent, "%s responded %s", to.Name, response.Status)
}
