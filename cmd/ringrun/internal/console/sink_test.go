package console

import (
	"os"
	"testing"
)

// Standard output on a full disk: it is told on the other stream, once and in the
// end.
func TestOutputToFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	defer full.Close()
	said, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer said.Close()
	p := NewPrinter(full, said)
	for range 3 {
		p.Line(1, false, []byte("lost"))
	}
	p.ReportLost(true)
	got, err := os.ReadFile(said.Name())
	const why = "write /dev/full: no space left on device"
	want := "ringrun: the workers' output is discarded until it can be written again: " + why + "; training continues\nringrun: 27 bytes of the output are missing: " + why + "\n"
	if err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
