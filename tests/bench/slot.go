package main

import (
	"context"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A write sets a key, or deletes it if bytes is 0.
type write struct {
	key   string
	bytes int
	lease clientv3.LeaseID
}

func (w write) operation() clientv3.Op {
	if w.bytes == 0 {
		return clientv3.OpDelete(w.key)
	}
	return clientv3.OpPut(w.key, podValue(w.bytes), clientv3.WithLease(w.lease))
}

// A slot holds one object at a time. It has no pointers, so that millions of them cost the garbage collector nothing.
type slot struct {
	sync.Mutex
	// The mod revision of the object, or 0 if there is none.
	revision int64
	// The number of acknowledged writes, which determines the next one.
	writes atomic.Int32
	// The last write failed, but may have been applied.
	isUnsure bool
}

func (s *slot) acknowledge(w write, revision int64) {
	s.writes.Add(1)
	s.revision, s.isUnsure = revision, false
	if w.bytes == 0 {
		s.revision = 0
	}
}

// send writes as the API server does: only if the object is unchanged since its last write. The caller holds the lock.
func (s *slot) send(ctx context.Context, client *clientv3.Client, w write) error {
	for {
		response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(w.key), "=", s.revision)).
			Then(w.operation()).Else(clientv3.OpGet(w.key)).Commit()
		if err != nil {
			s.isUnsure = true
			return err
		}
		if response.Succeeded {
			check(response.Header.Revision > s.revision, "%s went from revision %d to %d", w.key, s.revision, response.Header.Revision)
			s.acknowledge(w, response.Header.Revision)
			return nil
		}
		check(s.isUnsure, "%s is not at revision %d", w.key, s.revision)
		s.revision = 0
		for _, found := range response.Responses[0].GetResponseRange().Kvs {
			s.revision = found.ModRevision
		}
	}
}

func (s *slot) update(client *clientv3.Client, w write) error {
	s.Lock()
	defer s.Unlock()
	return s.send(background, client, w)
}
