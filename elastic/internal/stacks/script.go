package stacks

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// answerTime is how long a script has to begin its answer, and quietTime is the pause that ends one.
	answerTime = 1500 * time.Millisecond
	quietTime  = 100 * time.Millisecond
)

// A Script is the peer's end of the pipes that core/stacks.py describes. It is safe for concurrent use.
type Script struct {
	turn     sync.Mutex // held from a request to the end of its answer
	answers  *os.File
	requests *os.File // nil if the script has no thread for them
	thread   int
	signal   int
}

// OpenScript takes over the descriptors in the text that core/stacks.py has made. It returns nil for any other text.
func OpenScript(text string) *Script {
	s := new(Script)
	var answers, requests uintptr
	if _, err := fmt.Sscan(text, &answers, &requests, &s.thread, &s.signal); err != nil {
		return nil
	}

	s.answers = os.NewFile(answers, "stacks")
	if s.thread != 0 {
		s.requests = os.NewFile(requests, "requests for stacks")
	}
	return s
}

// Dump returns the stacks of the script, which is the process pid, as Python's faulthandler prints them. It returns "" if
// the script does not answer, or is nil.
func (s *Script) Dump(pid int) string {
	if s == nil {
		return ""
	}
	s.turn.Lock()
	defer s.turn.Unlock()

	s.read(quietTime) // a late answer to an earlier request

	thread := pid
	if s.requests != nil {
		if _, err := s.requests.Write([]byte{0}); err != nil {
			return ""
		}
		if text := s.read(answerTime); text != "" {
			return text
		}
		thread = s.thread
	}

	signalThread(pid, thread, s.signal)
	return s.read(answerTime)
}

// read waits for a text to begin, and returns it when it pauses.
func (s *Script) read(wait time.Duration) string {
	var text []byte
	buffer := make([]byte, 64<<10)
	for s.answers.SetReadDeadline(time.Now().Add(wait)) == nil {
		n, err := s.answers.Read(buffer)
		text = append(text, buffer[:n]...)
		if err != nil {
			break
		}
		wait = quietTime
	}
	return string(text)
}

// ParseDump returns the stacks in a result of Dump, the main thread's first.
func ParseDump(text string) (all []Stack) {
	frameLine := regexp.MustCompile(`(?m)^  File "(.*)", line (\d+) in (.*)$`)
	libraryFile := regexp.MustCompile(`^<frozen |/(site|dist)-packages/|/lib(64)?/python3|\bringrun(\.py|/(python|core|auto|integrations)/)`)

	for thread := range strings.SplitSeq(text, "\n\n") {
		var s Stack
		for _, match := range frameLine.FindAllStringSubmatch(thread, -1) {
			line, _ := strconv.Atoi(match[2]) // it has only digits
			s = append(s, Frame{Function: match[3], File: match[1], Line: line, IsOwn: !libraryFile.MatchString(match[1])})
		}
		if len(s) > 0 {
			all = append(all, s)
		}
	}

	slices.Reverse(all)
	return all
}
