package eraft

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"time"
	"unicode/utf8"
)

const (
	// A process that holds the file's lock for this long is probably paused, so the others append without the lock.
	lockTime = 50 * time.Millisecond
	// An incomplete line that does not grow for this long is not being written.
	tornTime = 50 * time.Millisecond
)

// Fields are the fields of a line of a history. A []byte is recorded as a key or value, and as null if it is nil.
type Fields map[string]any

// History is a file for eraft-check. Any number of goroutines and processes on one machine can share it.
type History struct {
	path      string
	mutex     sync.Mutex
	idle      []int64
	lacksLock bool
}

// OpenHistory creates or continues a history. header holds further fields of its first line, such as a bank's "accounts".
func OpenHistory(path, model string, header Fields) (*History, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	h := &History{path: path}
	wanted, err := line(Fields{"format": "eraft-history", "version": 1, "model": model}, header)
	if err != nil {
		return nil, err
	}
	return h, h.locked(func(file *os.File) error {
		first, err := bufio.NewReader(file).ReadBytes('\n')
		if len(first) == 0 && err == io.EOF {
			return writeHeader(path, wanted)
		}
		var found, own any
		if err != nil || json.Unmarshal(first, &found) != nil || json.Unmarshal(wanted, &own) != nil || !reflect.DeepEqual(found, own) {
			return fmt.Errorf("%s starts with another header; delete it or choose another file", path)
		}
		return nil
	})
}

// writeHeader does not append, so a paused process that resumes here only overwrites the header with its equal.
func writeHeader(path string, header []byte) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		defer file.Close()
		_, err = file.Write(header)
	}
	return err
}

// Operation records run as one operation named f, with the results that it returns. After an error, its outcome is unknown.
func (h *History) Operation(f string, arguments Fields, run func() (Fields, error)) error {
	process, err := h.invoke(Fields{"f": f}, arguments)
	if err != nil {
		return err
	}
	results, err := run()
	if err != nil {
		h.complete(process, Fields{"type": "info", "error": err.Error()})
	} else {
		h.complete(process, Fields{"type": "ok"}, results)
	}
	return err
}

func (h *History) invoke(fields ...Fields) (process int64, err error) {
	err = h.locked(func(file *os.File) error {
		// A line's offset is a process number that no other holder of the lock can choose.
		if last := len(h.idle) - 1; last >= 0 {
			process, h.idle = h.idle[last], h.idle[:last]
		} else if h.lacksLock {
			process = 1<<52 | rand.Int64N(1<<52)
		} else if process, err = endOfLines(file); err != nil {
			return err
		}
		return writeEvent(file, process, append(fields, Fields{"type": "invoke"}))
	})
	return process, err
}

// complete only logs an error, because the operation has happened. It then stays pending, which the checker accepts.
func (h *History) complete(process int64, fields ...Fields) {
	err := h.locked(func(file *os.File) error {
		err := writeEvent(file, process, fields)
		if err == nil {
			h.idle = append(h.idle, process)
		}
		return err
	})
	if err != nil {
		slog.Error("eraft: a result is missing from the history", "error", err)
	}
}

func (h *History) locked(use func(*os.File) error) error {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	file, err := os.OpenFile(h.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		defer file.Close()
		if err = h.lock(file); err == nil {
			err = use(file)
		}
	}
	if err != nil {
		return &Error{Code: "rejected", Detail: "cannot record the history: " + err.Error(), cause: err}
	}
	return nil
}

// lock may give up. Appends are atomic, so the lines are then still whole and in the order of the events.
func (h *History) lock(file *os.File) error {
	for began, lackedLock := time.Now(), h.lacksLock; ; time.Sleep(time.Millisecond) {
		isLocked, err := tryLock(file)
		if h.lacksLock = !isLocked; isLocked || err != nil || lackedLock || time.Since(began) >= lockTime {
			return err
		}
	}
}

func writeEvent(file *os.File, process int64, fields []Fields) error {
	text, err := line(append(fields, Fields{"process": process, "time": time.Now().UnixNano()})...)
	if err == nil {
		err = appendLine(file, text)
	}
	return err
}

// appendLine appends a whole line or nothing.
func appendLine(file *os.File, text []byte) error {
	_, err := endOfLines(file)
	if err != nil {
		return err
	}
	if _, err = file.Write(text); err != nil {
		// If this fails too, the next writer removes the rest.
		_, _ = endOfLines(file)
	}
	return err
}

// endOfLines removes the incomplete line of a writer that has died, and returns the file's size.
func endOfLines(file *os.File) (int64, error) {
	size, err := file.Seek(0, io.SeekEnd)
	end, last := size, []byte{0}
	for ; err == nil && end > 0; end-- {
		if _, err = file.ReadAt(last, end-1); last[0] == '\n' {
			break
		}
	}
	if err == nil && end < size {
		// A writer without the lock may be in the middle of its line.
		time.Sleep(tornTime)
		if later, _ := file.Seek(0, io.SeekEnd); later != size {
			return endOfLines(file)
		}
		err = file.Truncate(end)
	}
	return end, err
}

func line(parts ...Fields) ([]byte, error) {
	all := Fields{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	for name, value := range all {
		if data, isBytes := value.([]byte); isBytes {
			all[name] = text(data)
		}
	}
	encoded, err := json.Marshal(all)
	return append(encoded, '\n'), err
}

// text returns a key or a value as it is recorded.
func text(data []byte) any {
	switch {
	case data == nil:
		return nil
	case utf8.Valid(data):
		return string(data)
	}
	return Fields{"hex": hex.EncodeToString(data)}
}
