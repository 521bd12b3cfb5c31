package launcher

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"io"
	"math"
	"os"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/urfave/cli/v3"
)

// An auditFile is the file of -audit, a log of which samples each step consumed. The job appends the records
// that workers report (elastic.Record), and ringrun audit checks them later. The zero value discards them.
type auditFile struct {
	file *ownfiles.Writer
	bad  bool // a write has failed, and the error was returned

	// Each host records every step, so that the audit survives the loss of any. These are the hashes of the last records,
	// by which most copies are left out. The others do no harm.
	recent, older map[uint64]bool
}

// recentRecords is how many hashes each of the two sets holds.
const recentRecords = 1 << 19

var recordSeed = maphash.MakeSeed()

// isNew notes a record, and reports whether it was not seen before.
func (a *auditFile) isNew(record []byte) bool {
	hash := maphash.Bytes(recordSeed, record)
	if a.recent[hash] || a.older[hash] {
		return false
	}

	if a.recent == nil || len(a.recent) == recentRecords {
		a.recent, a.older = map[uint64]bool{}, a.recent
	}
	a.recent[hash] = true
	return true
}

// continueAudit is openAudit for a file that may have some of the run's records already.
func continueAudit(path string) (auditFile, error) {
	a, err := openAudit(path)
	if info, _ := os.Stat(path); err != nil || info == nil || !info.Mode().IsRegular() {
		return a, err
	}

	file, _ := os.Open(path) // a nil file has no lines
	defer file.Close()
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, math.MaxInt32)
	for lines.Scan() {
		a.isNew(lines.Bytes())
	}
	return a, nil
}

func openAudit(path string) (auditFile, error) {
	if path == "" {
		return auditFile{}, nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return auditFile{}, fmt.Errorf("-audit: %w", err)
	}
	a := auditFile{file: ownfiles.NewWriter(f, path)}
	if endsInLine(path) {
		err = a.write(nil) // or the first record would continue a torn one
	}
	return a, err
}

// endsInLine reports whether a file has bytes after its last line break.
func endsInLine(path string) bool {
	st, err := os.Stat(path)
	if err != nil || !st.Mode().IsRegular() {
		return false
	}
	f, _ := os.Open(path) // on a nil file ReadAt returns an error
	defer f.Close()
	var last [1]byte
	_, err = f.ReadAt(last[:], st.Size()-1)
	return err == nil && last[0] != '\n'
}

// write appends a record. After the first error it does nothing.
func (a *auditFile) write(record []byte) error {
	if a.file == nil || a.bad || !a.isNew(record) {
		return nil
	}
	_, err := a.file.Write(append(record[:len(record):len(record)], '\n'))
	a.bad = err != nil
	return err
}

// AuditCommand returns ringrun audit, which checks in audit files that every sample was used exactly once.
func AuditCommand() *cli.Command {
	return &cli.Command{
		Name: "audit", Usage: "check that a run has used every sample exactly once", ArgsUsage: "FILE…",
		Description: "Give the files that the launchers of one run have written with -audit. " +
			"The command lists each sample that is missing or was used twice, and fails if there is one.",
		Action: func(_ context.Context, c *cli.Command) error {
			if c.NArg() == 0 {
				return console.Usagef("no FILE given: name the file that a run has written with -audit")
			}
			paths, err := cmdline.Paths(c)
			if err != nil {
				return err
			}
			return checkAudit(os.Stdout, paths)
		},
	}
}

// A recording is the text of an audit file.
type recording struct {
	text    []byte           // without torn lines
	torn    string           // tells the user of them; "": there are none
	samples *elastic.Samples // of the last view; nil if the program chooses its samples itself

	inBatches bool // the positions of some training are batches
}

// readRecording reads an audit file, which may be gzipped. A launcher that is killed, or a full disk, may tear the last
// line of a run. That is the last of the file, or stands before the first view of the next run.
func readRecording(path string) (r recording, err error) {
	text, cut, err := readUnzipped(path)
	if err != nil {
		return r, err
	}
	lines := bytes.Split(bytes.TrimRight(text, "\x00 \n"), []byte("\n"))
	isView := func(i int) bool { return bytes.HasPrefix(lines[i], []byte(`{"kind":"view"`)) }
	if cut {
		r.torn = fmt.Sprintf("%s is cut off after line %d", path, len(lines))
	}
	for i, line := range lines {
		if !isView(i) && i+1 < len(lines) && !isView(i+1) {
			continue
		}
		var record elastic.Record
		if err := json.NewDecoder(bytes.NewReader(bytes.TrimRight(line, "\x00"))).Decode(&record); err == io.ErrUnexpectedEOF {
			lines[i], r.torn = nil, fmt.Sprintf("line %d of %s is cut off, and is ignored", i+1, path)
		}
		r.samples = cmp.Or(record.Samples, r.samples)
		r.inBatches = r.inBatches || record.Unit == event.Batches
	}
	r.text = bytes.Join(lines, []byte("\n"))
	return r, nil
}

// Limits on what is read as an audit. A regular file with records may have any size, since a run may be long.
const (
	maxAuditLine  = 64 << 20 // as in elastic.CheckAudit
	maxAuditGap   = 16 << 20 // bytes between two records
	maxPipedAudit = 256 << 20
)

// readUnzipped returns the text of a file. cut reports that it is gzipped, and ends too early.
func readUnzipped(path string) (text []byte, cut bool, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, false, err
	}
	defer file.Close()

	limit := math.MaxInt
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		limit = maxPipedAudit
	}

	buffered := bufio.NewReader(file)
	var unzipped io.Reader = buffered
	if magic, _ := buffered.Peek(2); string(magic) == "\x1f\x8b" { // the next read reports an error
		if unzipped, err = gzip.NewReader(buffered); err != nil {
			return nil, false, fmt.Errorf("%s: %w", path, err)
		}
	}

	text, err = readRecordLines(input.Reader(unzipped), limit)
	if cut = err == io.ErrUnexpectedEOF; err != nil && !cut {
		return nil, false, fmt.Errorf("%s: %w", path, err)
	}
	return text, cut, nil
}

// readRecordLines reads up to limit bytes. It stops early if they are not records, so that a wrong file is not read to its end.
func readRecordLines(r io.Reader, limit int) (text []byte, err error) {
	const remedy = "name a file that a run has written with -audit"

	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxAuditLine)
	lines.Split(input.LongLines())
	endOfRecords := 0
	for lines.Scan() {
		text = append(append(text, lines.Bytes()...), '\n')
		if bytes.Contains(lines.Bytes(), []byte(`"kind"`)) {
			endOfRecords = len(text)
		}

		switch {
		case len(text)-endOfRecords > maxAuditGap:
			return nil, fmt.Errorf("it has over %d MB without a record: %s", maxAuditGap>>20, remedy)
		case len(text) > limit:
			return nil, fmt.Errorf("it is not a regular file, and has over %d MB: save the records in a file first", limit>>20)
		}
	}

	if lines.Err() == bufio.ErrTooLong {
		return nil, fmt.Errorf("it has a line of over %d MB: %s", maxAuditLine>>20, remedy)
	}
	return text, lines.Err()
}

// readReplay reads the file of -replay, and sets the shares by which its run has divided each step.
func (o *options) readReplay() (err error) {
	if o.recorded, err = readRecording(o.replay); err != nil {
		return console.Usagef("-replay: %w", err)
	}
	if o.worker.Shares, err = elastic.DealtShares(bytes.NewReader(o.recorded.text)); err != nil {
		return console.Usagef("-replay %s: %w", o.replay, err)
	}
	o.recorded.text = nil // the run may be long
	return nil
}

// compareReplay tells the user if a record of this run has other samples than the run of -replay had.
func (n *notices) compareReplay(record []byte) {
	then := n.opts.recorded.samples
	var r elastic.Record
	if then == nil || json.Unmarshal(record, &r) != nil || r.Samples == nil {
		return
	}
	if changes := changedSamples(*then, *r.Samples); changes != "" {
		n.once("replay", "-replay %s: this run will not reproduce the recorded run bit for bit: %s", n.opts.replay, changes)
	}
}

// changedSamples lists the differences that give steps other samples. How long a run lasts is not among them.
func changedSamples(then, now elastic.Samples) string {
	var all []string
	for _, f := range []struct {
		name      string
		then, now any
	}{
		{"the number of samples", then.Count, now.Count}, {"the batch", then.Batch, now.Batch}, {"the shard", then.Shard, now.Shard},
		{"the seed", then.Seed, now.Seed}, {"-batch-policy scale", then.Scale, now.Scale}, {"-local", cmp.Or(then.Local, 1), cmp.Or(now.Local, 1)},
	} {
		if f.then != f.now {
			all = append(all, fmt.Sprintf("%s was %v and is %v", f.name, f.then, f.now))
		}
	}
	return strings.Join(all, ", ")
}

func checkAudit(w io.Writer, paths []string) error {
	var files []io.Reader
	inBatches := false
	for _, path := range paths {
		r, err := readRecording(path)
		if err != nil {
			return err
		}
		if r.torn != "" {
			fmt.Fprintln(w, r.torn)
		}
		files = append(files, bytes.NewReader(r.text))
		inBatches = inBatches || r.inBatches
	}
	a, err := elastic.CheckAudit(files...)
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "run %s: steps %d to %d in %s, %s through the data complete\n",
		a.Run, a.First, a.Last, console.Count(a.Views, "view"), console.Count(a.Walks, "walk"))
	for _, later := range a.Later {
		fmt.Fprintf(w, "training %d: steps %d to %d in %s, %s through the data complete\n",
			later.Training, later.First, later.Last, console.Count(later.Views, "view"), console.Count(later.Walks, "walk"))
		a.Again += later.Again
		a.Compared += later.Compared
		a.Sets = append(a.Sets, later.Sets...)
		a.Private = a.Private || later.Private
	}
	if a.Again > 0 {
		fmt.Fprintf(w, "%s repeated, because only peers that were then lost had committed the result\n", console.Count(a.Again, "step"))
	}
	used := "every sample of these walks was used exactly once"
	for _, set := range a.Sets {
		fmt.Fprintf(w, "set %v\n", set)
		if set.Missed > 0 || set.From > 0 {
			used = "apart from what the sets have missed, every sample of these walks was used exactly once"
		}
	}
	if inBatches {
		fmt.Fprintln(w, "the program cuts its own batches: the audit knows their numbers, but not which rows it has read for each")
		used = "every batch number of these walks was trained on in exactly one step"
	}
	if a.Private {
		used = "the samples were drawn in secret, every step is recorded"
	}
	for _, p := range a.Problems {
		fmt.Fprintf(w, "WRONG: %s\n", p)
	}
	if n := len(a.Problems) + a.Unrecorded; n > 0 {
		fmt.Fprintf(w, "%s in all\n", console.Count(n, "fault"))
		return console.ExitStatus(1)
	}
	fmt.Fprintf(w, "ok: %s, and the states were equal all %s they were compared\n", used, console.Count(a.Compared, "time"))
	return nil
}
