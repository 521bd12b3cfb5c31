// Package kubernetes implements the command ringrun kubernetes, which prints a manifest for kubectl: an
// indexed Job with one pod per peer, its Service and its Secret. It does not contact a cluster.
package kubernetes

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// Command returns ringrun kubernetes. It parses its options into a manifest, and renders kubernetes.yaml with it.
func Command() *cli.Command {
	progIsFirst, m := 1, new(manifest)
	return &cli.Command{
		Name: "kubernetes", Usage: "print a manifest for kubectl, with a pod for each peer", ArgsUsage: "PROG [arguments of PROG]",
		StopOnNthArg: &progIsFirst, DisableSliceFlagSeparator: true,
		Flags: cmdline.Flags(m.settings()),
		Action: func(_ context.Context, c *cli.Command) error {
			if err := m.parse(c); err != nil {
				return err
			}
			return m.write(os.Stdout)
		},
	}
}

//go:embed kubernetes.yaml
var manifestText string

// A manifest is the data for the template.
type manifest struct {
	Name, Namespace    string
	N, Port            int
	Image, CPU, Memory string
	Command            []string
	Env, Own           []pair // environment variables: those of -env, and ringrun's own
	User               int
	Claim, Dir         string // a volume claim, and where it is mounted
	Home               string // where an empty home folder is mounted; "": nowhere
	GPUs               int
	Resources          []pair // besides processors and memory
	Secret, Run        string
	GraceSeconds       int64
	Retries            int
	Forgotten          time.Duration

	peer elastic.Config
}

func (m *manifest) write(w io.Writer) error {
	t := template.New("manifest").Funcs(template.FuncMap{"q": yamlString, "text": yamlText})
	return template.Must(t.Parse(manifestText)).Execute(w, m)
}

func (m *manifest) settings() settings.Table {
	return slices.Concat(settings.About("The job", settings.Table{
		{At: &m.N, Flag: "n", Help: "start `N` pods"},
		{At: &m.Image, Flag: "image", Help: "the container `IMAGE` that contains PROG"},
		{At: &m.Name, Flag: "name", Help: "the job's `NAME` (default: the name of PROG, or of its script)"},
		{At: &m.Namespace, Flag: "namespace", Help: "the job's `NAMESPACE` (default: kubectl's current namespace)"},
		{At: &m.CPU, Flag: "cpu", Default: "1", Read: quantityOf("4 or 500m"), Help: "each pod requests `N` CPUs, such as 4 or 500m"},
		{At: &m.Memory, Flag: "memory", Read: quantityOf("8Gi"), Help: "each pod may use this `SIZE` of memory, such as 8Gi (default: 1Gi, or 4Gi for Python)"},
		{At: &m.GPUs, Flag: "gpu", Min: "0", Help: "each pod gets `N` NVIDIA GPUs"},
		{At: new([]string), Flag: "resource", Help: "each pod gets another resource, as `NAME=QUANTITY`, such as amd.com/gpu=1; may be repeated"},
		{At: new([]string), Flag: "env", Help: "set an environment variable in each pod: `NAME` or NAME=VALUE; may be repeated"},
		{At: &m.User, Flag: "user", Default: "65532", Min: "0", Help: "run as this `UID`; not every cluster allows 0, root"},
		{At: new(string), Flag: "volume", Help: "mount a persistent volume claim in all pods, given as `CLAIM:/DIR`"},
		{At: &m.Port, Flag: "port", Default: "29400", Min: "1", Max: "65535", Help: "peers listen on this `PORT`"},
		{At: new(string), Flag: "secret-file", Path: true, Help: "read the run's shared secret from this `FILE` (default: RINGRUN_SECRET, " +
			"else a secret derived from the options and a key of this user)"},
	}), settings.About("The run", m.peer.Settings().Only("checkpoint", "codec", "min-n", "grace").With(
		settings.Setting{Flag: "min-n", Help: "the run needs `N` pods to begin and to continue; without this option it begins only with all pods"},
		settings.Setting{Flag: "grace", Min: "2s", Help: "an evicted pod has this `TIME` to finish its step, and a minute more to exit"},
	)))
}

type pair struct{ Name, Value string }

// leaveTime is for what a program does after its last step, such as saving a model.
const leaveTime = time.Minute

// mostPeers limits the pods that a new peer contacts to find the group; one of them is assumed to be running.
const mostPeers = 16

func (m *manifest) parse(c *cli.Command) error {
	m.Command = c.Args().Slice()
	if len(m.Command) == 0 || m.Command[0] == "" {
		return console.Usagef("kubernetes: no PROG given: name the program in the image that the pods should run")
	}
	env, err := proc.ParseEnv(c.StringSlice("env"), new(manifest).settings(), os.LookupEnv)
	if err != nil {
		return err
	}

	program, memory := m.Command[0], "1Gi"
	if script, isPython := remote.ScriptName(m.Command); isPython {
		memory = "4Gi" // importing torch alone takes some hundred MB
		if label.MatchString(labelOf(script)) {
			program = script
		}
	}
	m.Name = cmp.Or(m.Name, labelOf(program))
	m.Memory = cmp.Or(m.Memory, memory)
	m.Claim, m.Dir, _ = strings.Cut(c.String("volume"), ":")
	if err := m.validate(c); err != nil {
		return err
	}
	if err := m.parseResources(c.StringSlice("resource")); err != nil {
		return err
	}

	m.Env = pairs(env)
	m.addDefaultEnv(c.IsSet("user"))
	m.configurePeers()
	if err := m.chooseSecret(c.String("secret-file")); err != nil {
		return err
	}

	// Without this variable, the run begins only with all pods. It goes after the secret has been derived from the manifest,
	// since a stored key must give a command the same secret in every release.
	if !c.IsSet("min-n") {
		m.Own = slices.DeleteFunc(m.Own, func(p pair) bool { return p.Name == "RINGRUN_MIN_N" })
	}
	return nil
}

var resourceName = regexp.MustCompile(`^([a-z0-9.-]+/[\w.-]+|ephemeral-storage|hugepages-\w+)$`)

func (m *manifest) parseResources(list []string) error {
	if m.GPUs > 0 {
		list = append(list, fmt.Sprint("nvidia.com/gpu=", m.GPUs))
	}

	for i, r := range pairs(list) {
		if !resourceName.MatchString(r.Name) || !quantity.MatchString(r.Value) {
			return console.Usagef("kubernetes -resource %s: expected NAME=QUANTITY, such as amd.com/gpu=1; -cpu and -memory are options of their own", list[i])
		}
		if has(m.Resources, r.Name) {
			return console.Usagef("kubernetes: the resource %s is asked for twice: leave one out", r.Name)
		}
		m.Resources = append(m.Resources, r)
	}
	return nil
}

// home is the home folder of a user whom the image does not know. It hides what the image has at that path.
const home = "/home/peer"

// addDefaultEnv adds the variables that PyTorch needs in a container, unless -env has them. Any program may start Python.
func (m *manifest) addDefaultEnv(hasOwnUser bool) {
	if !hasOwnUser && !has(m.Env, "HOME") {
		m.Env = append(m.Env, pair{"HOME", home})
		if path.Clean(m.Dir) != home {
			m.Home = home
		}
	}

	for _, v := range []pair{
		{"USER", "ringrun"}, // getpass.getuser fails without a name
		{"OMP_NUM_THREADS", strconv.Itoa(wholeCPUs(m.CPU))}, // the default is a thread for each processor of the node
		{"PYTHONUNBUFFERED", "1"},
		{"PYTHONHASHSEED", "0"}, // all peers order a set alike
		{"LOCAL_RANK", "0"},
		{"LOCAL_WORLD_SIZE", "1"},
	} {
		if !has(m.Env, v.Name) {
			m.Env = append(m.Env, v)
		}
	}
}

// wholeCPUs returns the number of whole processors in a quantity, but at least 1.
func wholeCPUs(quantity string) int {
	number, isMilli := strings.CutSuffix(quantity, "m")
	cpus, _ := strconv.ParseFloat(number, 64) // no node has a thousand of them
	if isMilli {
		cpus /= 1000
	}
	return max(int(cpus), 1)
}

// configurePeers sets what the Job and the library need to train together.
func (m *manifest) configurePeers() {
	m.Retries = 20
	m.Forgotten = 24 * time.Hour
	m.GraceSeconds = int64((m.peer.Grace + leaveTime).Seconds())

	m.peer.Grace -= m.peer.Grace / 10
	m.peer.DrainFails = true                      // otherwise Kubernetes would count a drained pod as completed
	m.peer.Membership.JoinWait = 10 * time.Minute // time to pull images, and for the first pod to start

	var peers []string
	for i := range min(m.N, mostPeers) {
		peers = append(peers, fmt.Sprintf("%s-%d.%s:%d", m.Name, i, m.Name, m.Port))
	}
	m.Own = append(pairs(m.peer.Environ()),
		pair{"RINGRUN_PEERS", strings.Join(peers, ",")},
		pair{"RINGRUN_COMPLETIONS", strconv.Itoa(m.N)})
}

func has(all []pair, name string) bool {
	return slices.ContainsFunc(all, func(p pair) bool { return p.Name == name })
}

func pairs(env []string) (all []pair) {
	for _, v := range env {
		name, value, _ := strings.Cut(v, "=")
		all = append(all, pair{name, value})
	}
	return all
}

var (
	label    = regexp.MustCompile(`^[a-z]([-a-z0-9]{0,51}[a-z0-9])?$`) // at most 63 with a pod suffix
	quantity = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?([EPTGMk]|[EPTGMK]i|m)?$`)
)

// meetsOthers matches the options with which several launchers make one run.
var meetsOthers = regexp.MustCompile(`^--?(join|nnodes|config)\b`)

// quantityOf returns a validator for Kubernetes quantities; such is an example for its error message.
func quantityOf(such string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !quantity.MatchString(s) {
			return "", errors.New("expected a quantity such as " + such)
		}
		return s, nil
	}
}

// labelOf derives a Kubernetes name from a program's path.
func labelOf(prog string) string {
	name := strings.ToLower(prog[strings.LastIndex(prog, "/")+1:])
	name = strings.TrimSuffix(name, ".sh")
	return strings.Trim(regexp.MustCompile(`[^a-z0-9]+`).ReplaceAllString(name, "-"), "-0123456789")
}

func (m *manifest) validate(c *cli.Command) error {
	switch {
	case m.N < 1:
		return console.Usagef("kubernetes -n %d: at least 1 pod is needed", m.N)
	case m.N > hosts.MaxWorkers:
		return console.Usagef("kubernetes -n %d: a run has at most %d peers", m.N, hosts.MaxWorkers)
	case m.N > 1 && path.Base(m.Command[0]) == "ringrun" && !slices.ContainsFunc(m.Command, meetsOthers.MatchString):
		return console.Usagef("kubernetes: with %s as PROG each pod would train alone: name the program itself, such as python3 train.py", m.Command[0])
	case m.Image == "":
		return console.Usagef("kubernetes: no -image given: name the container image that contains %s", m.Command[0])
	case !label.MatchString(m.Name):
		return console.Usagef("kubernetes: %q is not a valid job name: -name must start with a letter and have only lowercase letters, digits and dashes, at most 53 characters in all", m.Name)
	case m.Namespace != "" && !label.MatchString(m.Namespace):
		return console.Usagef("kubernetes -namespace %s: expected lowercase letters, digits and dashes", m.Namespace)
	case c.IsSet("volume") && (!label.MatchString(m.Claim) || !strings.HasPrefix(m.Dir, "/")):
		return console.Usagef("kubernetes -volume %s: expected CLAIM:/DIR", c.String("volume"))
	case m.peer.MinSize > m.N:
		return console.Usagef("kubernetes -min-n %d: must be 1 to %d, the number of pods", m.peer.MinSize, m.N)
	}
	return nil
}

// yamlText is yamlString with "$" escaped: Kubernetes would expand $(NAME) in a command or a variable.
func yamlText(s string) (string, error) { return yamlString(strings.ReplaceAll(s, "$", "$$")) }

// yamlString quotes s for YAML; every JSON string is a valid YAML string.
func yamlString(s any) (string, error) {
	b, err := json.Marshal(fmt.Sprint(s))
	return string(b), err
}
