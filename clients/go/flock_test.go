//go:build linux || darwin

package eraft_test

import (
	"bytes"
	"os"
	"syscall"
	"testing"

	"eraft"
)

func TestHistoryIsPrivateAndOutlastsAPausedHolderOfItsLock(t *testing.T) {
	path := t.TempDir() + "/history.jsonl"
	history := must(eraft.OpenHistory(path, "kv", nil))
	paused := must(os.Open(path))
	defer paused.Close()
	equal(t, syscall.Flock(int(paused.Fd()), syscall.LOCK_EX), nil)
	equal(t, history.Operation("get", nil, func() (eraft.Fields, error) { return nil, nil }), nil)
	equal(t, []any{bytes.Count(must(os.ReadFile(path)), []byte("\n")), must(paused.Stat()).Mode()}, []any{3, os.FileMode(0o600)})
}
