package harness

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Timeout limits every wait. It only ends a test that would otherwise hang.
var Timeout = 2 * time.Minute

// Check panics with the message unless ok is true.
func Check(ok bool, format string, args ...any) {
	if !ok {
		panic(fmt.Sprintf(format, args...))
	}
}

// Must returns the value, or panics with the error.
func Must[T any](value T, err error) T {
	noError(err)
	return value
}

func noError(err error) { Check(err == nil, "%v", err) }

// Await polls until the condition holds. The interval grows with the wait, so that a caller can time the wait to 2%.
func Await(what string, condition func() bool) {
	for start := time.Now(); !condition(); {
		waited := time.Since(start)
		Check(waited < Timeout, "timed out waiting until %s", what)
		time.Sleep(min(max(waited/50, 2*time.Millisecond), 20*time.Millisecond))
	}
}

// An idle connection would count against the member's limits, and show in its metrics.
var httpClient = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

// Get fetches a plain HTTP endpoint. It reports whether the status was 200.
func Get(url string) (body string, ok bool) {
	response, err := httpClient.Get(url)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err == nil && response.StatusCode == http.StatusOK
}

// SumSeries adds up the series of a /metrics response that begin with prefix. Without any, the sum is 0.
func SumSeries(text, prefix string) (sum float64) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, prefix) {
			sum += Must(strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64))
		}
	}
	return sum
}
