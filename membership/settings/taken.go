package settings

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"sync"
)

// This file removes secrets from the environment, so that child processes do not inherit them by accident, as in a
// log of their variables. A program that starts itself again must still find them, so the variable takenEnv tells
// where they are. Only a process of the same user can follow it, and that could read this process's memory anyway.

const takenEnv = "RINGRUN_TAKEN"

// taken holds what TakeEnv has removed. Like the environment, it belongs to the whole process.
var taken struct {
	sync.Mutex
	values map[string]string // nil before the first TakeEnv
	stash  stash
}

// TakeEnv is ReadEnv for the environment of this process, from which it removes the Secret variables, so that
// child processes do not inherit them. Later calls still get their values, unless they are set anew. On Linux so do
// the calls of a program that this one starts or becomes, if that runs as the same user.
func (t Table) TakeEnv() (any bool, err error) {
	secrets := t.takeSecrets()
	return t.ReadEnv(func(name string) string { return cmp.Or(secrets[name], os.Getenv(name)) })
}

// takeSecrets returns the values of the Secret variables, and removes those that are still in the environment.
func (t Table) takeSecrets() map[string]string {
	taken.Lock()
	defer taken.Unlock()
	if taken.values == nil {
		taken.values = map[string]string{}
		var inherited map[string]string
		_ = json.Unmarshal(readStash(os.Getenv(takenEnv)), &inherited) // without a stash there is nothing to inherit
		maps.Copy(taken.values, inherited)
	}

	secrets := map[string]string{}
	removed := false
	for _, s := range t {
		if !s.Secret {
			continue
		}
		if text, set := os.LookupEnv(s.Env); set {
			taken.values[s.Env] = text
			os.Unsetenv(s.Env)
			removed = true
		}
		secrets[s.Env] = taken.values[s.Env]
	}

	if removed {
		content, _ := json.Marshal(taken.values) // strings always encode
		if where, ok := taken.stash.write(content); ok {
			os.Setenv(takenEnv, where)
		}
	}
	return secrets
}
