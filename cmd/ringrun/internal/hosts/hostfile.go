package hosts

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
)

// Parsers for host lists that other tools write: host files, and the node list of a Slurm job.

// readHostFile reads the file of -hostfile: one host a line, in the syntax of -H or of another launcher.
//
//	a slots=4 max_slots=8   # Open MPI, Horovod; all that follows a # is a comment
//	me@b:4                  # MPICH
//	c                       # PBS and LSF: once for each slot
//	d 4 all.q@d UNDEFINED   # Grid Engine
func readHostFile(name string) ([]Host, error) {
	text, err := input.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return parseHostLines(text)
}

// parseHostLines parses the text of a host file.
func parseHostLines(text string) ([]Host, error) {
	var r slotList
	for n, words := range input.Lines(text) {
		if err := r.addLine(words); err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
	}
	if len(r.hosts) == 0 {
		return nil, fmt.Errorf("no host is named")
	}
	return r.hosts, nil
}

func (r *slotList) addLine(words []string) error {
	if len(splitHosts(words[0])) > 1 { // a comma-separated list, as in -H
		return r.addList(strings.Join(words, " "))
	}
	entry, err := hostLine(words)
	if err != nil {
		return err
	}
	return r.add(entry)
}

// The keys of Open MPI's host files, with "-" written as "_".
var (
	slotWords = []string{"slots", "count", "cpu"}
	mostWords = []string{"max_slots", "slots_max", "max_count", "count_max", "max_cpu", "cpu_max"}
	userWords = []string{"user", "username", "user_name"}
)

// hostLine converts the words of a line to one entry in the syntax of -H.
func hostLine(words []string) (string, error) {
	entry, most := words[0], ""
	words = strings.Fields(strings.NewReplacer(" = ", "=", " =", "=", "= ", "=").Replace(strings.Join(words[1:], " ")))
	for i, w := range words {
		key, value, _ := strings.Cut(w, "=")
		key = strings.ReplaceAll(strings.ToLower(key), "-", "_")
		var err error
		switch {
		case i == 0 && isNumber(w):
			entry, err = withSlots(entry, w)
		case i > 0 && len(words) == 3 && isNumber(words[0]): // Grid Engine's queue and processor columns
		case slices.Contains(slotWords, key):
			entry, err = withSlots(entry, value)
		case slices.Contains(mostWords, key):
			most = value
		case slices.Contains(userWords, key) && !strings.Contains(entry, "@"):
			entry = value + "@" + entry
		default:
			err = fmt.Errorf("%q: expected slots=N after the name of the host", w)
		}
		if err != nil {
			return "", err
		}
	}
	return entry, checkMaxSlots(entry, most)
}

// withSlots adds a number of slots to an entry that has none.
func withSlots(entry, slots string) (string, error) {
	if lacksBrackets(entry) {
		return "", errNoBrackets(entry)
	}
	if hasSlots(entry) {
		return "", fmt.Errorf("%q and %q both give a number of slots", entry, slots)
	}
	return entry + ":" + slots, nil
}

// checkMaxSlots returns an error if entry has more slots than most, the value of max_slots.
func checkMaxSlots(entry, most string) error {
	if most == "" {
		return nil
	}
	h, err := parseHost(entry)
	if err != nil {
		return err
	}
	if n, err := strconv.Atoi(most); err != nil || n < h.Slots {
		return fmt.Errorf("%q has %d slots, but max_slots=%s", h.Name, h.Slots, most)
	}
	return nil
}

// Slurm returns the hosts of the Slurm allocation in which this process
// runs, in the script of sbatch or the shell of salloc; nil if there is none. Their
// agents are started by srun.
func Slurm(getenv func(string) string) ([]Host, error) {
	job := getenv("SLURM_JOB_ID")
	if job == "" || membership.SlurmStep(getenv) != "" {
		return nil, nil
	}
	names, err := ExpandNodes(getenv("SLURM_JOB_NODELIST"))
	if err != nil {
		return nil, fmt.Errorf("SLURM_JOB_NODELIST of Slurm job %s: %w", job, err)
	}
	tasks := cmp.Or(getenv("SLURM_TASKS_PER_NODE"), fmt.Sprintf("1(x%d)", len(names)))
	slots, err := expandCounts(tasks)
	if err != nil || len(slots) != len(names) {
		return nil, fmt.Errorf("SLURM_TASKS_PER_NODE of Slurm job %s is %q, expected a number for each of its %d nodes", job, tasks, len(names))
	}
	var hosts []Host
	for i, name := range names {
		h := Host{Name: name, Slots: slots[i], Via: ViaSlurm}
		if !validHostName(name) {
			return nil, fmt.Errorf("SLURM_JOB_NODELIST of Slurm job %s: %q is not a host name", job, name)
		}
		h.Local = IsLocal(h)
		hosts = append(hosts, h)
	}
	return hosts, nil
}

// asksForTasks reports whether the job was submitted with a number of tasks. If not, sbatch and salloc fill
// SLURM_TASKS_PER_NODE from SLURM_JOB_CPUS_PER_NODE, although srun then starts one task on each node.
func asksForTasks(getenv func(string) string) bool {
	for _, name := range []string{"NTASKS", "NPROCS", "NTASKS_PER_NODE", "NTASKS_PER_GPU", "NTASKS_PER_SOCKET"} {
		if getenv("SLURM_"+name) != "" {
			return true
		}
	}
	return getenv("SLURM_JOB_CPUS_PER_NODE") == ""
}

var errNodes = errors.New("not a list of nodes")

// MaxNodes limits the expansion of a node list; no real cluster has more.
const MaxNodes = 1 << 17

// ExpandNodes reads Slurm's hostlists: "n[1-3,07],login" is n1 n2 n3 n07 login.
func ExpandNodes(list string) ([]string, error) {
	var names []string
	for _, part := range splitHosts(list) {
		if part == "" {
			continue
		}
		some, err := expandNode(part)
		if err != nil {
			return nil, err
		}
		if names = append(names, some...); len(names) > MaxNodes {
			return nil, fmt.Errorf("%w: more than %d", errNodes, MaxNodes)
		}
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%w: it is empty", errNodes)
	}
	return names, nil
}

// expandNode expands the first bracket, and then what follows it.
func expandNode(s string) ([]string, error) {
	before, rest, ok := strings.Cut(s, "[")
	if !ok {
		return []string{s}, nil
	}
	inside, after, ok := strings.Cut(rest, "]")
	if !ok {
		return nil, fmt.Errorf("%w: no ] in %q", errNodes, s)
	}
	tails, err := expandNode(after)
	if err != nil {
		return nil, err
	}
	var names []string
	for r := range strings.SplitSeq(inside, ",") {
		numbers, err := expandRange(r)
		if err != nil {
			return nil, fmt.Errorf("%w in %q", err, s)
		}
		if len(numbers)*len(tails) > MaxNodes {
			return nil, fmt.Errorf("%w: more than %d", errNodes, MaxNodes)
		}
		for _, n := range numbers {
			for _, t := range tails {
				names = append(names, before+n+t)
			}
		}
	}
	return names, nil
}

// expandRange reads "7" or "08-11"; numbers keep their leading zeros.
func expandRange(s string) ([]string, error) {
	lo, hi, ok := strings.Cut(s, "-")
	if !ok {
		hi = lo
	}
	a, err1 := strconv.ParseUint(lo, 10, 32)
	b, err2 := strconv.ParseUint(hi, 10, 32)
	if err := errors.Join(err1, err2); err != nil || b < a || b-a >= MaxNodes {
		return nil, fmt.Errorf("%w: %q is not a range of numbers", errNodes, s)
	}
	var all []string
	for n := a; n <= b; n++ {
		all = append(all, fmt.Sprintf("%0*d", len(lo), n))
	}
	return all, nil
}

// expandCounts expands Slurm's "4(x2),1" to 4 4 1.
func expandCounts(s string) ([]int, error) {
	var all []int
	for part := range strings.SplitSeq(s, ",") {
		count, times, repeated := strings.Cut(part, "(x")
		k := 1
		var err error
		if repeated {
			if k, err = strconv.Atoi(strings.TrimSuffix(times, ")")); err != nil || k > MaxNodes {
				return nil, errNodes
			}
		}
		n, err := strconv.Atoi(count)
		if err != nil || n < 1 || k < 1 {
			return nil, errNodes
		}
		all = append(all, slices.Repeat([]int{n}, k)...)
	}
	return all, nil
}
