package main

import (
	"strings"
	"syscall"
	"testing"
)

// While workers do not come, status lists them with what is known of them, and stop
// ends them all, and their launcher.
func TestStopBeforeTheyAreTogether(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "16", "-min-n", "16", trainerProg(t), "-mute", "p1") // p10 to p15; the others would begin without them
	l.until(1, `^ringrun: listening; `)
	eventually(t, "a status of all workers", func() bool { // they start one after the other
		return strings.Contains(s.ringrun("status").ends(0), "of 16 workers")
	})
	s.ringrun("status").ends(0, `^- +p15-\w+ .* (starting|joining) \d`,
		`^the group is coming together: of 16 workers, .* in no view yet \(p\d+-\w+, p\d+-\w+, p\d+-\w+ and \d+ others\)$`)
	s.ringrun("stop").ends(0, `^ringrun: asking 16 peers to end$`)
	l.ends(128 + int(syscall.SIGTERM))
	s.ringrun("status").ends(2, `no run of this user goes on here`)
}
