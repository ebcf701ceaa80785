// Pins etcd's robustness suite. That package has only test files, so nothing can import it and `go mod tidy` would
// drop it. After a change of the version, update go.sum with:
//
//	go list -mod=mod -test -deps go.etcd.io/etcd/tests/v3/robustness
module quorate/tests/robustness

go 1.27.0

require go.etcd.io/etcd/tests/v3 v3.7.4
