// Command gray is an alias for the scenario gray of tests/lab: gray -faults FAULTS -members ETCD,ETCD,ETCD [-tls] SCENARIO...
package main

import (
	"go/build"
	"log"
	"os"
	"slices"
	"syscall"
)

func main() {
	at := slices.Index(os.Args, "-faults") + 1
	if at == 0 || at == len(os.Args) {
		log.Fatal("-faults must name the binary of tests/lab")
	}
	// The lab builds its client, and sudo hides Go.
	os.Setenv("PATH", os.Getenv("PATH")+":"+build.Default.GOROOT+"/bin")
	log.Fatal(syscall.Exec(os.Args[at], append([]string{os.Args[at], "gray"}, os.Args[1:]...), os.Environ()))
}
