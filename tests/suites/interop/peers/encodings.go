package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The members' hashes are compared after each round.
const rounds, requestsPerRound = 3, 1000

// encodings sends requests in valid but unusual encodings to the first member of the cluster, and to a separate cluster of the last
// member's binary. Responses and hashes must be equal everywhere.
func encodings(c *cluster) {
	reference := newCluster(c.members[len(c.members)-1].Binary)
	defer reference.Close()
	reference.start()
	g, accepted, failedReads := &generator{Rand: rand.New(rand.NewPCG(1, 2))}, 0, 0
	for range rounds {
		// A key outside the generated ones: without any key, etcd's hash depends on when a member compacted.
		calls := []call{g.call("KV/Put", &pb.PutRequest{Key: []byte("z")}, &pb.PutResponse{})}
		for len(calls) < requestsPerRound {
			calls = append(calls, g.next())
		}
		wanted := make(chan []string)
		go func() { wanted <- send(reference.members[0], calls) }()
		got, want := send(c.members[0], calls), <-wanted
		for n, call := range calls {
			check(got[n] == want[n], "%s %v\nencoded as %x\n got %s\nwant %s", call.method, call.request, call.encoded, got[n], want[n])
			if got[n][0] == '+' {
				accepted++
			} else if call.method == "KV/Txn" && strings.Contains(got[n], "required revision") {
				failedReads++
			}
		}
		state := describe(reference.members[0])
		for _, m := range c.members {
			own := describe(m)
			check(own == state, "%s has diverged:\n got %s\nwant %s", m.Name, own, state)
		}
		g.revision = must(reference.members[0].client.Get(context.Background(), "z")).Header.Revision
	}
	total := rounds * requestsPerRound
	check(accepted > total/2, "only %d of %d requests were accepted", accepted, total)
	check(failedReads > 0, "no transaction failed for the revision of a read")
	deniedReads(c)
	fmt.Printf("%d non-canonical requests, %d accepted, %d failed reads in transactions: equal responses, and equal hashes after every %d\n",
		total, accepted, failedReads, requestsPerRound)
}

// deniedReads sends a transaction whose user may write its key, but not read it. No member may apply the write.
func deniedReads(c *cluster) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	first := c.members[0]
	for _, name := range []string{"root", "writer"} {
		must(first.client.UserAdd(ctx, name, name))
		must(first.client.RoleAdd(ctx, name))
		must(first.client.UserGrantRole(ctx, name, name))
	}
	must(first.client.RoleGrantPermission(ctx, "writer", "denied", "", clientv3.PermissionType(clientv3.PermWrite)))
	must(first.client.AuthEnable(ctx))
	logIn := func(name string) *clientv3.Client {
		config := clientv3.Config{Endpoints: []string{first.ClientURL}, Username: name, Password: name, Logger: zap.NewNop()}
		client := must(clientv3.New(config))
		c.Cleanup(func() { client.Close() })
		return client
	}
	_, err := logIn("writer").Txn(ctx).Then(clientv3.OpPut("denied", ""), clientv3.OpGet("denied")).Commit()
	check(errors.Is(err, rpctypes.ErrPermissionDenied), "a read without permission gave %v", err)
	must(logIn("root").AuthDisable(ctx))
	for _, m := range c.members {
		// A member rejects the read until it has applied the end of authentication.
		await(m.Name+" needs no user", func() bool { _, err := m.client.Get(ctx, "z"); return err == nil })
		check(must(m.client.Get(ctx, "denied")).Count == 0, "%s has applied the write of a denied transaction", m.Name)
	}
}

type call struct {
	method            string
	request, response proto.Message
	encoded           []byte
}

// verbatim sends bytes as they are.
type verbatim struct{}

func (verbatim) Name() string                  { return "proto" }
func (verbatim) Marshal(v any) ([]byte, error) { return v.([]byte), nil }
func (verbatim) Unmarshal(data []byte, into any) error {
	return proto.Unmarshal(data, into.(proto.Message))
}

// send returns each call's response after a plus sign, or its error after a minus sign.
func send(m *member, calls []call) (results []string) {
	for _, call := range calls {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		response := call.response.ProtoReflect().New()
		err := m.client.ActiveConnection().Invoke(ctx, "/etcdserverpb."+call.method, call.encoded, response.Interface(), grpc.ForceCodec(verbatim{}))
		cancel()
		if err != nil {
			results = append(results, "-"+status.Convert(err).Message())
			continue
		}
		removeHeaders(response)
		results = append(results, fmt.Sprint("+", response.Interface()))
	}
	return results
}

// Headers name the cluster, and releases fill nested ones differently. Revisions are compared in keys and in hashes.
func removeHeaders(message protoreflect.Message) {
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Name() == "header":
			message.Clear(field)
		case field.Message() != nil && field.IsList():
			for n := range value.List().Len() {
				removeHeaders(value.List().Get(n).Message())
			}
		case field.Message() != nil:
			removeHeaders(value.Message())
		}
		return true
	})
}

// describe returns a member's revision, hash, keys and permissions.
func describe(m *member) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	keys := must(m.client.Get(ctx, "", clientv3.WithPrefix()))
	hash := must(m.client.HashKV(ctx, m.ClientURL, keys.Header.Revision))
	text := fmt.Sprint(keys.Header.Revision, hash.CompactRevision, hash.Hash, keys.Kvs)
	for _, role := range must(m.client.RoleList(ctx)).Roles {
		text += fmt.Sprint(role, must(m.client.RoleGet(ctx, role)).Perm)
	}
	return text
}

type generator struct {
	*rand.Rand
	// The revision at the start of the round.
	revision int64
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }
func (g *generator) key() []byte      { return []byte{'a' + byte(g.IntN(20))} }
func (g *generator) lease() int64     { return int64(max(0, g.IntN(12)-8)) }

// rangeEnd is mostly empty, which is the value that releases decode differently.
func (g *generator) rangeEnd(key []byte) []byte {
	if g.oneIn(4) {
		return []byte{key[0] + 1 + byte(g.IntN(3))}
	}
	return nil
}

func (g *generator) put() *pb.PutRequest {
	return &pb.PutRequest{Key: g.key(), Value: []byte("value")[:g.IntN(3)], Lease: g.lease(), PrevKv: g.oneIn(2)}
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	key := g.key()
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: g.rangeEnd(key), PrevKv: g.oneIn(2)}
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for range g.IntN(3) {
		key := g.key()
		compare := &pb.Compare{Key: key, RangeEnd: g.rangeEnd(key), Result: pb.Compare_CompareResult(g.IntN(4))}
		compare.TargetUnion = &pb.Compare_Version{Version: int64(g.IntN(3))}
		if g.oneIn(2) {
			compare.Target, compare.TargetUnion = pb.Compare_VALUE, &pb.Compare_Value{Value: []byte("value")[:g.IntN(3)]}
		}
		txn.Compare = append(txn.Compare, compare)
	}
	// With a write, the transaction goes through the Raft log. etcd 3.5 misreads an empty range end in any other.
	txn.Success = []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: g.put()}}}
	for range g.IntN(4) {
		op, key := &pb.RequestOp{}, g.key()
		switch kind := g.IntN(4); {
		case kind == 0 && depth < 3:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth + 1)}
		case kind == 1:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.delete()}
		default:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, RangeEnd: g.rangeEnd(key), CountOnly: g.oneIn(4)}}
		}
		branch := []*[]*pb.RequestOp{&txn.Success, &txn.Failure}[g.IntN(2)]
		*branch = append(*branch, op)
	}
	return txn
}

// txnWithRevision reads at a revision that may be compacted or in the future, in either branch. It has no other reason to fail,
// because releases check in different orders.
func (g *generator) txnWithRevision() *pb.TxnRequest {
	compare := &pb.Compare{Key: g.key(), Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}
	branch := func() []*pb.RequestOp {
		revision := []int64{0, 1, g.revision, g.revision + 1_000_000}[g.IntN(4)]
		return []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: g.key()}}},
			{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: g.key(), Revision: revision}}},
		}
	}
	return &pb.TxnRequest{Compare: []*pb.Compare{compare}, Success: branch(), Failure: branch()}
}

func (g *generator) next() call {
	key, role := g.key(), fmt.Sprint("role", g.IntN(2))
	switch kind := g.IntN(200); {
	case kind < 5:
		return g.call("KV/Put", &pb.PutRequest{Key: key, IgnoreValue: g.oneIn(2), IgnoreLease: true}, &pb.PutResponse{})
	case kind < 60:
		return g.call("KV/Put", g.put(), &pb.PutResponse{})
	case kind < 90:
		return g.call("KV/DeleteRange", g.delete(), &pb.DeleteRangeResponse{})
	case kind < 105:
		return g.call("KV/Txn", g.txnWithRevision(), &pb.TxnResponse{})
	case kind < 180:
		return g.call("KV/Txn", g.txn(0), &pb.TxnResponse{})
	case kind < 185:
		return g.call("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: 1 + int64(g.IntN(3)), TTL: 100_000}, &pb.LeaseGrantResponse{})
	case kind < 186:
		return g.call("Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: 1 + int64(g.IntN(3))}, &pb.LeaseRevokeResponse{})
	case kind < 187:
		return g.call("KV/Compact", &pb.CompactionRequest{Revision: max(1, g.revision), Physical: true}, &pb.CompactionResponse{})
	case kind < 189:
		return g.call("Maintenance/Alarm", &pb.AlarmRequest{}, &pb.AlarmResponse{})
	case kind < 191:
		return g.call("Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: role}, &pb.AuthRoleAddResponse{})
	case kind < 196:
		permission := &authpb.Permission{PermType: authpb.Permission_Type(g.IntN(3)), Key: key, RangeEnd: g.rangeEnd(key)}
		return g.call("Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}, &pb.AuthRoleGrantPermissionResponse{})
	case kind < 199:
		return g.call("Auth/RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: role, Key: key}, &pb.AuthRoleRevokePermissionResponse{})
	default:
		return g.call("Auth/RoleDelete", &pb.AuthRoleDeleteRequest{Role: role}, &pb.AuthRoleDeleteResponse{})
	}
}

// call encodes a request in a way that is longer than the canonical one, and means the same.
func (g *generator) call(method string, request, response proto.Message) call {
	for {
		encoded, decoded := g.encode(request.ProtoReflect()), request.ProtoReflect().New().Interface()
		err := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(encoded, decoded)
		check(err == nil && proto.Equal(decoded, request), "%x is not %v", encoded, request)
		if len(encoded) > proto.Size(request) {
			return call{method, request, response, encoded}
		}
	}
}

// encode adds default values, overridden values, padding and unknown fields, and shuffles the fields.
func (g *generator) encode(message protoreflect.Message) []byte {
	var groups [][]byte
	for n, fields := 0, message.Descriptor().Fields(); n < fields.Len(); n++ {
		field, group := fields.Get(n), []byte(nil)
		isPlain := field.Message() == nil && field.ContainingOneof() == nil
		switch value := message.Get(field); {
		case field.IsList():
			for n := range value.List().Len() {
				group = g.field(group, field, value.List().Get(n))
			}
		case message.Has(field) || isPlain && g.oneIn(3):
			if isPlain && g.oneIn(4) {
				group = g.overridden(field)
			}
			group = g.field(group, field, value)
		}
		groups = append(groups, group)
	}
	if g.oneIn(6) {
		groups = append(groups, g.bytes(nil, protowire.Number(900+g.IntN(9)), g.key()))
	}
	if g.oneIn(3) {
		g.Shuffle(len(groups), func(a, b int) { groups[a], groups[b] = groups[b], groups[a] })
	}
	return slices.Concat(groups...)
}

func (g *generator) overridden(field protoreflect.FieldDescriptor) []byte {
	if field.Kind() == protoreflect.BytesKind || field.Kind() == protoreflect.StringKind {
		return g.bytes(nil, field.Number(), g.key())
	}
	return g.number(nil, field.Number(), 1)
}

func (g *generator) field(out []byte, field protoreflect.FieldDescriptor, value protoreflect.Value) []byte {
	switch field.Kind() {
	case protoreflect.MessageKind:
		return g.bytes(out, field.Number(), g.encode(value.Message()))
	case protoreflect.BytesKind:
		return g.bytes(out, field.Number(), value.Bytes())
	case protoreflect.StringKind:
		return g.bytes(out, field.Number(), []byte(value.String()))
	case protoreflect.BoolKind:
		return g.number(out, field.Number(), protowire.EncodeBool(value.Bool())*uint64(1+g.IntN(2)))
	case protoreflect.EnumKind:
		return g.number(out, field.Number(), uint64(value.Enum()))
	case protoreflect.Uint64Kind:
		return g.number(out, field.Number(), value.Uint())
	default:
		return g.number(out, field.Number(), uint64(value.Int()))
	}
}

func (g *generator) number(out []byte, number protowire.Number, value uint64) []byte {
	return g.varint(g.varint(out, protowire.EncodeTag(number, protowire.VarintType)), value)
}

func (g *generator) bytes(out []byte, number protowire.Number, value []byte) []byte {
	return append(g.varint(g.varint(out, protowire.EncodeTag(number, protowire.BytesType)), uint64(len(value))), value...)
}

func (g *generator) varint(out []byte, value uint64) []byte {
	out = protowire.AppendVarint(out, value)
	if g.oneIn(12) {
		out[len(out)-1] |= 0x80
		out = append(out, 0)
	}
	return out
}
