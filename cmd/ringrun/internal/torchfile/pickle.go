package torchfile

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/big"
	"math/bits"
	"slices"
	"strings"
)

// An unpickled value is nil, bool, int64, float64, string, blob, global, *storage or *object.
type (
	blob   string // bytes or a bytearray
	global string // the full name of a class, function or constant
)

// An object is a container, or the record of a call that was not made and of what the pickle added to its result.
type object struct {
	class   any // the callee; nil for a list, tuple or dict
	args    []any
	items   []any
	entries []entry
	state   any
}

type entry struct{ key, value any }

const setClass global = "builtins.set"

// objectOf returns an empty object for a value of another type.
func objectOf(value any) *object {
	if o, ok := value.(*object); ok {
		return o
	}
	return new(object)
}

func itemsOf(value any) []any { return objectOf(value).items }

// at returns nil for an index beyond the end.
func at(values []any, i int) any {
	if i >= len(values) {
		return nil
	}
	return values[i]
}

func (o *object) className() global {
	name, _ := o.class.(global)
	return name
}

// get returns the value of a key of a dict, or nil.
func (o *object) get(key string) any {
	for _, e := range o.entries {
		if e.key == key {
			return e.value
		}
	}
	return nil
}

// The instructions that Python writes with protocols 2 to 5. Python's module pickletools describes them.
const (
	opProto, opFrame, opStop       = 0x80, 0x95, '.'
	opMark, opPop, opPopMark       = '(', '0', '1'
	opPut1, opPut4, opMemoize      = 'q', 'r', 0x94
	opGet1, opGet4                 = 'h', 'j'
	opNone, opTrue, opFalse        = 'N', 0x88, 0x89
	opInt1, opInt2, opInt4         = 'K', 'M', 'J'
	opLong1, opLong4, opFloat      = 0x8a, 0x8b, 'G'
	opString1, opString4           = 'U', 'T'
	opText1, opText4, opText8      = 0x8c, 'X', 0x8d
	opBytes1, opBytes4, opBytes8   = 'C', 'B', 0x8e
	opByteArray                    = 0x96
	opEmptyTuple, opTuple          = ')', 't'
	opTuple1, opTuple2, opTuple3   = 0x85, 0x86, 0x87
	opList, opAppend, opAppends    = ']', 'a', 'e'
	opDict, opSetItem, opSetItems  = '}', 's', 'u'
	opSet, opAddItems, opFrozenSet = 0x8f, 0x90, 0x91
	opGlobal, opStackGlobal        = 'c', 0x93
	opReduce, opNew, opNewKeywords = 'R', 0x81, 0x92
	opBuild, opPersistentID        = 'b', 'Q'
)

// operandBytes has the size of the little-endian number that follows an instruction.
var operandBytes = [256]int{
	opProto: 1, opPut1: 1, opGet1: 1, opInt1: 1, opLong1: 1, opString1: 1, opText1: 1, opBytes1: 1,
	opInt2: 2,
	opPut4: 4, opGet4: 4, opInt4: 4, opLong4: 4, opString4: 4, opText4: 4, opBytes4: 4,
	opFrame: 8, opFloat: 8, opText8: 8, opBytes8: 8, opByteArray: 8,
}

// A machine reads one pickle, with memory in proportion to its size.
//
// The libraries for Go do not suffice: og-rek 1.3.0 cannot build instances, and gopickle 0.2.0 allocates whatever length a
// damaged file states, which ends the process.
type machine struct {
	*input
	resolve      func(persistentID []any) (any, error)
	stack        []any
	marks        []int
	memo         map[uint64]any
	instructions int64
	undecoded    int64 // limits decodeLatin1, which a pickle could apply to one string many times
}

func newMachine(in *input, resolve func([]any) (any, error)) *machine {
	return &machine{input: in, resolve: resolve, memo: map[uint64]any{}, undecoded: in.left}
}

func (m *machine) run() (any, error) {
	for m.err == nil {
		m.instructions++
		op := byte(m.number(1))
		if op == opStop && len(m.stack) == 1 {
			return m.stack[0], nil
		}
		m.execute(op, m.number(operandBytes[op]))
	}
	return nil, fmt.Errorf("instruction %d of the pickle: %w", m.instructions, m.err)
}

func (m *machine) execute(op byte, operand uint64) {
	switch op {
	case opProto, opFrame: // frames only help with buffering
	case opMark:
		m.marks = append(m.marks, len(m.stack))
	case opPop:
		m.pop(1)
	case opPopMark:
		m.popToMark()

	case opPut1, opPut4:
		m.memo[operand] = m.top()
	case opMemoize:
		m.memo[uint64(len(m.memo))] = m.top()
	case opGet1, opGet4:
		value, ok := m.memo[operand]
		m.require(ok, "a reference to an unknown object")
		m.push(value)

	case opAppend:
		m.addItems(m.pop(1))
	case opAppends, opAddItems:
		m.addItems(m.popToMark())
	case opSetItem:
		m.addEntries(m.pop(2))
	case opSetItems:
		m.addEntries(m.popToMark())
	case opBuild:
		state := m.pop(1)[0]
		m.topObject().state = state

	default:
		m.push(m.create(op, operand))
	}
}

// create executes an instruction that makes a new value.
func (m *machine) create(op byte, operand uint64) any {
	switch op {
	case opNone:
		return nil
	case opTrue, opFalse:
		return op == opTrue
	case opInt1, opInt2, opInt4:
		return int64(int32(operand))
	case opLong1, opLong4:
		return integerOf(m.text(operand), true)
	case opFloat:
		return math.Float64frombits(bits.ReverseBytes64(operand))
	case opString1, opString4, opText1, opText4, opText8:
		return m.text(operand)
	case opBytes1, opBytes4, opBytes8, opByteArray:
		return blob(m.text(operand))

	case opEmptyTuple, opList, opDict:
		return new(object)
	case opTuple1, opTuple2, opTuple3:
		return &object{items: m.pop(int(op-opTuple1) + 1)}
	case opTuple:
		return &object{items: m.popToMark()}
	case opSet:
		return &object{class: setClass}
	case opFrozenSet:
		return &object{class: setClass, items: m.popToMark()}

	case opGlobal:
		return m.global(m.line(), m.line())
	case opStackGlobal:
		names := m.pop(2)
		module, _ := names[0].(string)
		name, _ := names[1].(string)
		return m.global(module, name)
	case opReduce, opNew:
		call := m.pop(2)
		return m.call(call[0], itemsOf(call[1]))
	case opNewKeywords:
		call := m.pop(3)
		return &object{class: call[0], args: call[1:]}
	case opPersistentID:
		value, err := m.resolve(itemsOf(m.pop(1)[0]))
		m.fail(err)
		return value
	}

	m.fail(fmt.Errorf("unexpected code %#02x: the file is damaged, or its pickle_protocol is not 2 to 5", op))
	return nil
}

// global gives a module the same name under all protocols and versions of NumPy.
func (m *machine) global(module, name string) global {
	const maxNameBytes = 1024
	m.require(module != "" && name != "" && len(module)+len(name) <= maxNameBytes, "an invalid name of a class")

	if module == "__builtin__" {
		module = "builtins"
	}
	if rest, ok := strings.CutPrefix(module, "numpy._core."); ok {
		module = "numpy.core." + rest
	}
	return global(module + "." + name)
}

// call records a call. Older protocols spell bytes as calls, which are turned back.
func (m *machine) call(callee any, args []any) any {
	o := &object{class: callee, args: args}
	switch o.className() {
	case "_codecs.encode":
		if text, ok := at(args, 0).(string); ok && at(args, 1) == "latin1" {
			return m.decodeLatin1(text)
		}
	case "builtins.bytes", "builtins.bytearray":
		if content, ok := at(args, 0).(blob); ok || len(args) == 0 {
			return content
		}
	case "builtins.frozenset":
		o.class = setClass
	}
	return o
}

func (m *machine) decodeLatin1(text string) blob {
	m.undecoded -= int64(len(text))
	m.require(m.undecoded >= 0, "more bytes than the file has")

	var content strings.Builder
	content.Grow(len(text))
	for _, r := range text {
		content.WriteByte(byte(r))
	}
	return blob(content.String())
}

func (m *machine) addItems(items []any) {
	o := m.topObject()
	o.items = append(o.items, items...)
}

func (m *machine) addEntries(keysAndValues []any) {
	m.require(len(keysAndValues)%2 == 0, "a key without a value")
	o := m.topObject()
	for pair := range slices.Chunk(keysAndValues, 2) {
		o.entries = append(o.entries, entry{pair[0], at(pair, 1)})
	}
}

func (m *machine) push(value any) { m.stack = append(m.stack, value) }

// pop returns n values even if it fails.
func (m *machine) pop(n int) []any {
	values := make([]any, n)
	if rest := len(m.stack) - n; m.require(rest >= 0, "too few values") {
		copy(values, m.stack[rest:])
		m.stack = m.stack[:rest]
	}
	return values
}

func (m *machine) popToMark() []any {
	last := len(m.marks) - 1
	if !m.require(last >= 0 && m.marks[last] <= len(m.stack), "a missing mark") {
		return nil
	}
	values := m.pop(len(m.stack) - m.marks[last])
	m.marks = m.marks[:last]
	return values
}

func (m *machine) top() any {
	if !m.require(len(m.stack) > 0, "too few values") {
		return nil
	}
	return m.stack[len(m.stack)-1]
}

func (m *machine) topObject() *object {
	_, ok := m.top().(*object)
	m.require(ok, "a change to a constant")
	return objectOf(m.top())
}

// integerOf decodes a little-endian integer of any length, as an int64 or else as a string.
func integerOf(stored string, signed bool) any {
	digits := []byte(stored)
	slices.Reverse(digits)
	n := new(big.Int).SetBytes(digits)
	if signed && len(digits) > 0 && digits[0] >= 0x80 {
		n.Sub(n, new(big.Int).Lsh(big.NewInt(1), 8*uint(len(digits))))
	}

	if n.IsInt64() {
		return n.Int64()
	}
	return fmt.Sprintf("%#x", n)
}

// An input reads the operands of pickles, and keeps the first error.
type input struct {
	reader *bufio.Reader
	left   int64
	err    error
	digits [8]byte // of number, which would otherwise allocate them for each instruction
}

func newInput(r *io.SectionReader) *input {
	return &input{reader: bufio.NewReader(tail(r, 0)), left: r.Size()}
}

func (in *input) fail(err error) {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = errCutOff
	}
	in.err = cmp.Or(in.err, err)
}

// require records the fault unless ok is true, and returns ok.
func (in *input) require(ok bool, fault string) bool {
	if !ok {
		in.fail(fmt.Errorf("%s: %w", fault, errCutOff))
	}
	return ok
}

func (in *input) fill(buffer []byte) {
	n, err := io.ReadFull(in.reader, buffer)
	in.left -= int64(n)
	in.fail(err)
}

func (in *input) number(size int) uint64 {
	clear(in.digits[:])
	in.fill(in.digits[:size])
	return binary.LittleEndian.Uint64(in.digits[:])
}

func (in *input) text(length uint64) string {
	if !in.require(length <= uint64(min(in.left, math.MaxInt)), "a string that is longer than the rest") {
		return ""
	}
	buffer := make([]byte, length)
	in.fill(buffer)
	return string(buffer)
}

func (in *input) line() string {
	line, err := in.reader.ReadSlice('\n')
	in.left -= int64(len(line))
	in.fail(err)
	return strings.TrimSuffix(string(line), "\n")
}
