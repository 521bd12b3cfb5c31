package stacks

import (
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
)

// ringrunPrefix begins the names of all of ringrun's functions.
var ringrunPrefix = strings.TrimSuffix(reflect.TypeFor[Frame]().PkgPath(), "elastic/internal/stacks")

// Goroutines returns the innermost calls of all goroutines, without those of the runtime. The stacks that include the
// function first come before the others.
func Goroutines(first any) []Stack {
	var records []runtime.StackRecord
	count, fits := runtime.GoroutineProfile(nil)
	for !fits {
		records = make([]runtime.StackRecord, 2*count)
		count, fits = runtime.GoroutineProfile(records)
	}

	var leading, others []Stack
	for _, record := range records[:count] {
		if s := resolve(record.Stack()); s.Includes(first) {
			leading = append(leading, s)
		} else {
			others = append(others, s)
		}
	}
	return append(leading, others...)
}

// Includes reports whether a goroutine is within a call of a function.
func (s Stack) Includes(function any) bool {
	name := runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name()
	return slices.ContainsFunc(s, func(f Frame) bool { return f.Function == name })
}

// CallsInto reports whether a goroutine is within the package with this import path, and was not started by it.
func (s Stack) CallsInto(path string) bool {
	isInside := func(f Frame) bool { return strings.HasPrefix(f.Function, path+".") }
	isCaller := func(f Frame) bool {
		return !isInside(f) && !isBelow(f.Function, path+"/internal") && !isBelow(f.Function, "sync")
	}

	innermost := slices.IndexFunc(s, isInside)
	return innermost >= 0 && slices.ContainsFunc(s[innermost:], isCaller)
}

func resolve(addresses []uintptr) (s Stack) {
	frames := runtime.CallersFrames(addresses)
	for more := len(addresses) > 0; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if !strings.HasPrefix(f.Function, "runtime.") && !strings.HasPrefix(f.Function, "internal/") {
			s = append(s, Frame{Function: f.Function, File: f.File, Line: f.Line, IsOwn: isOfProgram(f.Function)})
		}
	}
	return s
}

func isOfProgram(function string) bool {
	if strings.HasPrefix(function, ringrunPrefix) {
		return false
	}
	return isBelow(function, "main") || isBelow(function, mainModule())
}

// isBelow reports whether a function is in the package with an import path, or in one below it.
func isBelow(function, path string) bool {
	return strings.HasPrefix(function, path+".") || strings.HasPrefix(function, path+"/")
}

var mainModule = sync.OnceValue(func() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info.Main.Path
	}
	return ""
})
