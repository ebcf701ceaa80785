package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
)

// corpus imitates the text of pods: field names that repeat, names from a small vocabulary, and random identifiers. It compresses to
// about a fifth, and is too long for a compressor to find one object in another.
var corpus = sync.OnceValue(func() string {
	random := rand.New(rand.NewPCG(1, 2))
	words := make([]string, 2000)
	for n := range words {
		for range 3 + random.IntN(7) {
			words[n] += string(rune('a' + random.IntN(26)))
		}
	}
	// Some words are far more common than others.
	word := func() string { return words[random.IntN(1+random.IntN(len(words)))] }
	var text strings.Builder
	for text.Len() < 64<<20 {
		app := word() + "-" + word()
		fmt.Fprintf(&text, `{"name":%q,"image":"registry.example/%s@sha256:%016x%016x%016x%016x","imagePullPolicy":"IfNotPresent",`+
			`"resources":{"requests":{"cpu":"%dm","memory":"%dMi"}},"terminationMessagePath":"/dev/termination-log","env":[`,
			app, app, random.Uint64(), random.Uint64(), random.Uint64(), random.Uint64(), 50*random.IntN(40), 64*random.IntN(64))
		var managed strings.Builder
		for range 3 + random.IntN(12) {
			name := strings.ToUpper(word() + "_" + word())
			fmt.Fprintf(&text, `{"name":%q,"value":"%s.%s.svc.cluster.local:%d"},`, name, word(), app, 8000+random.IntN(100))
			fmt.Fprintf(&managed, `"k:{\"name\":\"%s\"}":{".":{},"f:name":{},"f:value":{}},`, name)
		}
		fmt.Fprintf(&text, `],"fieldsV1":{"f:env":{%s}},"uid":"%016x%016x","startedAt":"2026-01-%02dT%02d:%02d:%02dZ"}`,
			managed.String(), random.Uint64(), random.Uint64(), 1+random.IntN(28), random.IntN(24), random.IntN(60), random.IntN(60))
	}
	return text.String()
})

// hasBlankValues is set while a traffic runs on volumes, which store no zeros. Neither server compresses its database, WAL or messages.
var hasBlankValues bool

var blank = strings.Repeat("\x00", 2<<20)

func podValue(bytes int) string {
	if hasBlankValues {
		return blank[:bytes]
	}
	return corpus()[rand.IntN(len(corpus())-bytes):][:bytes]
}
