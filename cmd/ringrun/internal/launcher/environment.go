package launcher

import (
	"fmt"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
)

// readEnv returns the variables that the user gives to all workers: those of -env, and the launcher's RINGRUN_HOST.
func readEnv(list []string, lookup func(string) (string, bool)) ([]string, error) {
	host, _ := lookup(proc.HostEnv)
	workerID, _ := lookup("RINGRUN_ID") // if a worker has started this launcher, the name is that worker's
	if input.Trim(host) != "" && workerID == "" {
		list = append([]string{proc.HostEnv}, list...) // a later value takes precedence
	}
	return proc.ParseEnv(list, Settings(), lookup)
}

// ignoredVariables returns a note for each variable of the workers' settings that has no effect in the launcher's
// environment. Workers get these variables from the launcher alone, so that all hosts have the same.
func (o *options) ignoredVariables(getenv func(string) string) (notes []string) {
	if getenv("RINGRUN_ID") != "" {
		return nil // a worker has started this launcher, and the variables are that worker's
	}

	wanted := new(elastic.Config).Settings()
	for i, actual := range o.worker.Settings() {
		value := getenv(actual.Env)
		if actual.Env == "" || actual.Internal || input.Trim(value) == "" || o.readsVariable(actual.Env) {
			continue
		}
		if wanted[i].Set(value) == nil && wanted[i].String() == actual.String() {
			continue
		}

		reason := "it is for workers that ringrun does not start"
		if flag, _, _ := strings.Cut(actual.Flag, " "); flag != "" {
			reason = fmt.Sprintf("under ringrun only the option -%s sets this", flag)
		} else if actual.Env == "RINGRUN_SECRET" {
			reason = "-secret-file takes its place"
		}
		notes = append(notes, fmt.Sprintf("ignoring %s in the environment: %s", actual.Env, reason))
	}
	return notes
}

// readsVariable reports whether the launcher itself reads a variable of the workers. It also reads RINGRUN_TURN, but then
// takes that out of its environment.
func (r *request) readsVariable(name string) bool {
	return name == "RINGRUN_BIND" || name == "RINGRUN_ADVERTISE" || name == proc.HostEnv || (name == "RINGRUN_SECRET" && r.secretFile == "")
}
