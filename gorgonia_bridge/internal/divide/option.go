package divide

import (
	"cmp"
	"errors"
	"fmt"
	"log"
	"math"
	"reflect"
	"runtime"
	"slices"
	"sync/atomic"
	"unsafe"
	"weak"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// Hooks are the functions with which the caller of Option runs its machines.
type Hooks struct {
	// Created, if not nil, is called once for each machine. That is within NewTapeMachine if some node has a tensor, and before
	// that function has set the modes of the ops. Otherwise it is in the first RunAll, before Run.
	//
	// It is also called for a Lisp machine, which is otherwise left alone. The options after this one have not been applied then.
	Created func(*Machine)

	// Run takes the place of the program in each RunAll that is not refused; see checkPass. It runs on the goroutine of RunAll,
	// which returns its error unchanged. It may block.
	Run func(*Machine) error

	// isWhole is set by Whole. A pass of Gorgonia's own program can then take the place of Run.
	isWhole bool
}

// Option takes over the passes of a tape machine. With weights it also acts as gorgonia.BindDualValues.
func Option(weights gorgonia.Nodes, h Hooks) gorgonia.VMOpt {
	weights = slices.Clone(weights)
	return func(vm gorgonia.VM) {
		if !isTapeMachine(vm) {
			h.announce(newLispMachine(vm, weights))
			return
		}

		if len(weights) > 0 {
			gorgonia.BindDualValues(weights...)(vm)
		}
		if !isTakenOver(vm) {
			newTakeover(vm, h).await()
		}
	}
}

// TakeOver is Option for a tape machine that has been created already. After an error the machine works as before.
func TakeOver(vm gorgonia.VM, h Hooks) error {
	switch {
	case !isTapeMachine(vm):
		return fmt.Errorf("a %T is not a tape machine", vm)
	case isTakenOver(vm):
		return nil
	case reflect.ValueOf(vm).Elem().FieldByName("pc").Int() != 0:
		return errors.New("the machine has begun a pass")
	}

	t := newTakeover(vm, h)
	t.install()
	t.announce()
	return nil
}

func isTapeMachine(vm gorgonia.VM) bool {
	return reflect.TypeOf(vm).String() == "*gorgonia.tapeMachine"
}

func isTakenOver(vm gorgonia.VM) bool {
	return reflect.ValueOf(vm).Elem().FieldByName("closureQueue").Len() > 0
}

func (h Hooks) announce(m *Machine) {
	if h.Created != nil {
		h.Created(m)
	}
}

// A takeover replaces the program of a tape machine.
//
// RunAll ends by calling a list of functions, on the caller's goroutine. A takeover adds itself to that list, and removes all
// instructions. But an option runs before the machine has compiled those, so it waits for the first of three events:
//
//   - NewTapeMachine gives the machine's engine to a tensor. The graph may have none, or a later option may replace the engine.
//   - RunAll logs its first instruction, which only loads a node. A later option may replace the logger.
//   - RunAll reaches its end. It skips all instructions, unless the program has called Reset.
type takeover struct {
	hooks Hooks

	// vm is weak because the machine has a finalizer, and Go never collects such an object if it is part of a cycle.
	vm     weak.Pointer[byte]
	vmType reflect.Type

	// ownLogger waits for the second event, in the place of logger.
	ownLogger, logger *log.Logger

	machine             *Machine
	isAnnounced, hasRun bool

	// doneMark is a register of the machine that is set after a pass. Reset clears it.
	doneMark *gorgonia.Value
}

// skipsAll is a program counter beyond any program.
const skipsAll = math.MaxInt

func newTakeover(vm gorgonia.VM, h Hooks) *takeover {
	pointer := reflect.ValueOf(vm)
	fields := pointer.Elem()
	t := &takeover{hooks: h, vm: weak.Make((*byte)(pointer.UnsafePointer())), vmType: fields.Type()}
	unexported.Field(fields, "closureQueue").Set(reflect.ValueOf([]func() error{t.run}))
	return t
}

// await prepares the three events.
func (t *takeover) await() {
	vm, fields := t.tapeMachine().Interface().(gorgonia.VM), t.tapeMachine().Elem()
	first := new(firstEngine)
	first.waiting.Store(t)
	gorgonia.WithEngine(first)(vm)

	t.logger = unexported.Field(fields, "logger").Interface().(*log.Logger)
	t.ownLogger = log.New(t, "", 0)
	gorgonia.WithLogger(t.ownLogger)(vm)

	unexported.Field(fields, "pc").SetInt(skipsAll)
}

// A firstEngine is the engine of a machine until that gives it to a tensor.
type firstEngine struct {
	engine.Engine
	// waiting is nil afterwards, so that the tensor does not keep the graph alive.
	waiting atomic.Pointer[takeover]
}

// AllocAccessible is called whenever a tensor gets the engine.
func (e *firstEngine) AllocAccessible() bool {
	if t := e.waiting.Swap(nil); t != nil && t.machine == nil {
		t.install()
		t.announce()
	}
	return e.Engine.AllocAccessible()
}

// Write is called by ownLogger.
func (t *takeover) Write(line []byte) (int, error) {
	t.install()
	return len(line), nil
}

// tapeMachine may be called only while a function of the machine runs, which keeps it alive.
func (t *takeover) tapeMachine() reflect.Value {
	return reflect.NewAt(t.vmType, unsafe.Pointer(t.vm.Value()))
}

// install reads the machine's program and options, and then leaves it nothing to do.
func (t *takeover) install() {
	vm, fields := t.tapeMachine().Interface().(gorgonia.VM), t.tapeMachine().Elem()
	logger := unexported.Field(fields, "logger")
	if t.ownLogger != nil && logger.Interface() == t.ownLogger {
		logger.Set(reflect.ValueOf(t.logger))
	}
	if _, isOurs := fields.FieldByName("Engine").Interface().(*firstEngine); isOurs {
		gorgonia.WithEngine(engine.Engine{})(vm)
	}
	t.machine = newMachine(fields)
	if !t.machine.evaluates {
		t.machine.graph.noteStatistics()
	}

	// Other machines may share the program, through gorgonia.WithPrecompiled.
	program := unexported.Field(fields, "p")
	program.Set(copyOf(program.Elem()).Addr())
	unexported.Field(program.Elem(), "instructions").SetZero()
	for _, name := range []string{"logger", "runFlags", "logFlags"} {
		unexported.Field(fields, name).SetZero()
	}

	registers := make([]gorgonia.Value, fields.FieldByName("cpumem").Len()+1)
	unexported.Field(fields, "cpumem").Set(reflect.ValueOf(registers))
	t.doneMark = &registers[len(registers)-1]

	if defersWork := !fields.FieldByName("b").IsNil(); !defersWork && !gorgonia.CUDA {
		unlockThread(vm)
	}
}

// copyOf returns an addressable copy of a struct.
func copyOf(fields reflect.Value) reflect.Value {
	copied := reflect.New(fields.Type()).Elem()
	copied.Set(fields)
	return copied
}

func (t *takeover) announce() {
	if !t.isAnnounced {
		t.isAnnounced = true
		t.hooks.announce(t.machine)
	}
}

// run is called at the end of each RunAll.
func (t *takeover) run() error {
	if !t.hasRun {
		// Gorgonia's own program may have made this pass.
		if err := t.prepareFirstPass(); err != nil || *t.doneMark != nil {
			return err
		}
	}

	if err := t.checkPass(); err != nil {
		return err
	}
	*t.doneMark = nil
	if t.machine.Trains() {
		t.machine.graph.noteStatistics()
	}

	// RunAll has locked the goroutine to its thread, for the sake of CUDA. Each wait would then hand the processor to another.
	runtime.UnlockOSThread()
	defer runtime.LockOSThread()

	if err := t.hooks.Run(t.machine); err != nil {
		return err
	}
	*t.doneMark = passIsDone
	return nil
}

var errNoReset = errors.New("RunAll was called again without Reset, and no solver has used the gradients of the last pass: " +
	"call Reset to add those of another pass, or leave this call out")

// checkPass refuses a pass that would go wrong without an error.
func (t *takeover) checkPass() error {
	g := t.machine.graph

	// Without a Reset, Gorgonia would keep the results of the last pass, although the inputs or the weights may have changed.
	// To compute them again does no harm, unless that adds to a gradient: the program may mean a second batch, or the same one.
	if *t.doneMark != nil && g.hasUnusedGradient() {
		return errNoReset
	}
	return cmp.Or(g.refusal, g.checkStatistics())
}

var passIsDone = gorgonia.NewB(true)

var errOptionOrder = errors.New("the machine has made a pass without the option VM, because WithLogger follows that: give VM as the last option")

func (t *takeover) prepareFirstPass() error {
	if t.machine == nil {
		isDone := t.tapeMachine().Elem().FieldByName("pc").Int() != skipsAll
		if isDone && !t.hooks.isWhole {
			return errOptionOrder
		}

		t.install()
		if isDone {
			*t.doneMark = passIsDone
		}
	}
	t.announce()
	t.hasRun = true

	// The hooks may refer to the machine. Its finalizer does nothing without CUDA, and would keep such a cycle alive.
	if !gorgonia.CUDA {
		runtime.SetFinalizer(t.tapeMachine().Interface(), nil)
	}
	return nil
}
