//go:build ignore

// words.go: makes up lines as people type them into `etcdctl txn` and `watch -i`, and prints what etcdctl's own reader makes of each,
// as JSON, a line each. Run it in a module that requires go.etcd.io/etcd/etcdctl/v3:
//
//	go run words.go | gzip -9n >tests/data/golden/words.jsonl.gz
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"os"
	"os/exec"
	"strings"

	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
)

var pieces = []string{
	" ", " ", " ", " ", "  ", "\t", "\r", "\v", "\f", "\u00a0", "\u0085", "\u3000", "\u2003", "\ufeff",
	`"`, `"`, `"`, `"`, `'`, `'`, "`", `\`, `\"`, `\\`, `\'`, `\n`, `\t`, `\a`, `\v`, `\d`, `\q`, `\x41`, `\xe9`, `\x4`, `\101`, `\777`, `\18`,
	`\u00e9`, `\u00e`, `\ud800`, `\U0001F600`, `\U00110000`, "\xe9", "\xff", "\x00", "\x7f", "é", "東京", "😀",
	"put", "get", "del", "watch", "k", "key", "value", "0", "12", "--prefix", "--", "=", "(", ")", ",", "a b", `"two words"`, `'it is'`, `{"a":1}`,
}

func line(random *rand.Rand) string {
	var text strings.Builder
	some := func(most int) {
		for range 1 + random.Intn(most) {
			text.WriteString(pieces[random.Intn(len(pieces))])
		}
	}
	for range 1 + random.Intn(3) {
		some(4)
		if random.Intn(3) == 0 {
			text.WriteString(` "`)
			some(3)
			text.WriteString(`" `)
		}
	}
	return text.String()
}

func comparison(random *rand.Rand) string {
	part := func(usual ...string) string {
		if random.Intn(8) == 0 {
			return line(random)
		}
		return usual[random.Intn(len(usual))]
	}
	return part("", "", " ") + part(`"k"`, "`k`", `"a b"`, `"\x41"`, "k", `"k`) + part(")", ")", ")", " )") + part(" ", " ", "  ", "\t", "\u3000", "") +
		part("=", "!=", "<", ">", "==") + part(" ", " ", "  ", "\u00a0", "") + part(`"1"`, "`v w`", `"é\n"`, "1", `"\d"`, `"1" x`)
}

func main() {
	if len(os.Args) > 1 {
		// An escape that is not known ends the process.
		json.NewEncoder(os.Stdout).Encode(bytes(command.Argify(os.Args[1])))
		return
	}
	random := rand.New(rand.NewSource(1))
	out := json.NewEncoder(os.Stdout)
	for range 1200 {
		text := strings.ReplaceAll(line(random), "\x00", "")
		var words any
		if answer, err := exec.Command(os.Args[0], text).Output(); err == nil {
			json.Unmarshal(answer, &words)
		}
		out.Encode(map[string]any{"line": []byte(text), "words": words})
	}
	for range 800 {
		text := comparison(random)
		var key, operator, value string
		found, _ := fmt.Fscanf(io.MultiReader(strings.NewReader(text)), "%q) %s %q", &key, &operator, &value)
		step := map[string]any{"line": []byte(text), "key": []byte(key), "operator": []byte(operator)}
		if found == 3 {
			step["value"] = []byte(value)
		}
		out.Encode(step)
	}
}

func bytes(words []string) [][]byte {
	all := make([][]byte, len(words))
	for at, word := range words {
		all[at] = []byte(word)
	}
	return all
}
