package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"

	"quorate/tests/data/contract"
)

var services = contract.Rows("grpc-services")

// service returns the method's row in the table of methods.
func (m method) service() map[string]string {
	name, _, _ := strings.Cut(m.name, " ")
	return services[slices.IndexFunc(services, func(row map[string]string) bool { return strings.HasSuffix(row["grpc_path"], "."+name) })]
}

func (m method) message(s *stage) message {
	if m.request == nil {
		return message{}
	}
	return m.request(s)
}

func (s *stage) timeCall(name string, m method, call func() error) []figure {
	if !isSelected(name) {
		return nil
	}
	progress("%s", name)
	cpu := func() (microseconds float64) {
		for _, m := range s.members {
			microseconds += m.cpuSeconds() * 1e6
		}
		return microseconds
	}
	return []figure{{name + " (µs)", mean(s.repeat(m.step, func() float64 {
		start, err := cpu(), call()
		check(err == nil, "%s: %v", name, err)
		s.settle()
		return cpu() - start
	}))}}
}

// rpcs measures the CPU time of all members for each gRPC method.
func rpcs(r run) (figures []figure) {
	s := newStage(r)
	defer s.Close()
	for _, m := range methods {
		figures = append(figures, s.timeCall(m.name, m, func() error { return s.invoke(m) })...)
	}
	return figures
}

// routes does the same for each route of the gateway.
func routes(r run) (figures []figure) {
	s := newStage(r)
	defer s.Close()
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	for _, m := range methods {
		for path := range strings.FieldsSeq(m.service()["http_paths"]) {
			_, variant, _ := strings.Cut(m.name, " ")
			figures = append(figures, s.timeCall(strings.TrimSpace(path+" "+variant), m, func() error { return s.post(client, path, m) })...)
		}
	}
	return figures
}

// invoke treats every method as a stream, which looks the same on the wire.
func (s *stage) invoke(m method) error {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	if s.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", s.token)
	}
	row := m.service()
	kind := &grpc.StreamDesc{ServerStreams: true, ClientStreams: row["streaming"] == "bidi_stream"}
	stream := must(s.client.ActiveConnection().NewStream(ctx, kind, row["grpc_path"], grpc.ForceCodec(rawCodec{}), grpc.MaxCallRecvMsgSize(1<<31-1)))
	noError(stream.SendMsg(toWire(row["request"], m.message(s))))
	for {
		var response []byte
		if err := stream.RecvMsg(&response); err == io.EOF && m.until == "" {
			return nil
		} else if err != nil || m.until == firstResponse || m.until != "" && hasText(response, m.until) {
			return err
		}
	}
}

func (s *stage) post(client *http.Client, path string, m method) error {
	request := must(http.NewRequest(http.MethodPost, s.at.ClientURL+path, bytes.NewReader(must(json.Marshal(m.message(s))))))
	if s.token != "" {
		request.Header.Set("Authorization", s.token)
	}
	response := must(client.Do(request))
	defer response.Body.Close()
	// A stream can report its error with the status 200.
	body := bufio.NewReader(response.Body)
	if start, _ := body.Peek(len(`{"error`)); response.StatusCode != http.StatusOK || string(start) == `{"error` {
		return errors.New(string(must(io.ReadAll(body))))
	}
	return readUntil(body, m.until)
}

// readUntil reads to the end, or through the text.
func readUntil(output io.Reader, text string) error {
	if text == "" {
		_, err := io.Copy(io.Discard, output)
		return err
	}
	// The text may be split between two reads.
	const overlap = 100
	for buffer := make([]byte, overlap+1<<16); ; {
		count, err := output.Read(buffer[overlap:])
		if count > 0 && (text == firstResponse || hasText(buffer[:overlap+count], text)) {
			return nil
		} else if err != nil {
			return err
		}
		copy(buffer, buffer[count:overlap+count])
	}
}

func hasText(output []byte, text string) bool {
	return bytes.Contains(output, []byte(text)) || bytes.Contains(output, base64.StdEncoding.AppendEncode(nil, []byte(text)))
}

type rawCodec struct{}

func (rawCodec) Name() string                    { return "proto" }
func (rawCodec) Marshal(v any) ([]byte, error)   { return v.([]byte), nil }
func (rawCodec) Unmarshal(b []byte, v any) error { *v.(*[]byte) = b; return nil }

var protoFields = sync.OnceValue(func() map[string]map[string]string {
	fields := map[string]map[string]string{}
	for _, row := range contract.Rows("proto-fields") {
		fields[row["package"]+"."+row["message"]+"."+row["field"]] = row
	}
	return fields
})

// toWire follows the table of fields, because the generated types of locks and elections come only with etcd's whole server.
func toWire(kind string, m message) (wire []byte) {
	for name, value := range m {
		field := protoFields()[kind+"."+name]
		check(field != nil, "%s has no field %s", kind, name)
		number := protowire.Number(must(strconv.Atoi(field["number"])))
		delimited := func(b []byte) {
			wire = protowire.AppendBytes(protowire.AppendTag(wire, number, protowire.BytesType), b)
		}
		varint := func(n uint64) {
			wire = protowire.AppendVarint(protowire.AppendTag(wire, number, protowire.VarintType), n)
		}
		switch value := value.(type) {
		case []byte:
			delimited(value)
		case string:
			delimited([]byte(value))
		case message:
			delimited(toWire(field["type"], value))
		case []string:
			for _, item := range value {
				delimited([]byte(item))
			}
		case []message:
			for _, item := range value {
				delimited(toWire(field["type"], item))
			}
		case bool:
			varint(protowire.EncodeBool(value))
		default:
			varint(reflect.ValueOf(value).Convert(reflect.TypeFor[uint64]()).Uint())
		}
	}
	return wire
}
