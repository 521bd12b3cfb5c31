package batches

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand"
	randv2 "math/rand/v2"
	"reflect"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

// A program that keeps its own generator draws the numbers that it drew before it was wrapped, and so trains the same model.
// Neither version of math/rand gives access to the source of a Rand, so this file reads the unexported fields.

// A keptGenerator is the State of a *Rand of math/rand or math/rand/v2, or of a pointer to a variable that holds one.
type keptGenerator struct{ at reflect.Value }

func (g keptGenerator) Save(w io.Writer) error {
	state, err := g.current()
	if err != nil {
		return err
	}
	return state.Save(w)
}

func (g keptGenerator) Load(r io.Reader) error {
	state, err := g.current()
	if err != nil {
		return err
	}
	return state.Load(r)
}

// current looks the generator up anew, since the program may have assigned another one to its variable.
func (g keptGenerator) current() (elastic.State, error) {
	of := reflect.Indirect(g.at.Elem())
	if !of.IsValid() {
		return nil, errors.New("the generator is nil: create it before Keep")
	}
	if !of.FieldByName("src").IsValid() {
		return nil, errHiddenGenerator
	}

	source := unexported.Field(of, "src").Interface()
	if of.Type() == reflect.TypeFor[randv2.Rand]() {
		return ownSourceState(source)
	}
	if _, isOfRing := source.(watchedSource); isOfRing {
		return nil, errors.New("the generator of Ring.Rand is the same in every process already: do not keep it")
	}
	if reflect.TypeOf(source) != reflect.TypeOf(rand.NewSource(0)) {
		return ownSourceState(source)
	}

	register := reflect.ValueOf(source).Elem()
	s := seededState{
		tap: fieldOf[int](register, "tap"), feed: fieldOf[int](register, "feed"), words: fieldOf[[registerWords]int64](register, "vec"),
		unread: fieldOf[int64](of, "readVal"), unreadBytes: fieldOf[int8](of, "readPos"),
	}
	if s.tap == nil || s.feed == nil || s.words == nil || s.unread == nil || s.unreadBytes == nil {
		return nil, errHiddenGenerator
	}
	return s, nil
}

var errHiddenGenerator = errors.New("this generator does not show its state: draw from Ring.Rand, or give its source the methods MarshalBinary and UnmarshalBinary")

// ownSourceState serves the sources that can save themselves, such as PCG and ChaCha8.
func ownSourceState(source any) (elastic.State, error) {
	if state, err := adapter.StateOf(source); err == nil {
		return state, nil
	}
	return nil, errHiddenGenerator
}

// fieldOf returns the address of a field, or nil if this release of Go has no such field.
func fieldOf[T any](of reflect.Value, name string) *T {
	if !of.FieldByName(name).IsValid() {
		return nil
	}
	at, _ := reflect.TypeAssert[*T](unexported.Field(of, name).Addr())
	return at
}

const registerWords = 607

// A seededState points into a generator whose source is from rand.NewSource.
type seededState struct {
	// tap and feed are positions in the feedback register words.
	tap, feed *int
	words     *[registerWords]int64
	// unread has the bytes that the last call of Read has left.
	unread      *int64
	unreadBytes *int8
}

// savedSeeded is the stored form of a seededState.
type savedSeeded struct {
	Tap, Feed   uint16
	Words       [registerWords]int64
	Unread      int64
	UnreadBytes int8
}

func (s seededState) Save(w io.Writer) error {
	return binary.Write(w, binary.LittleEndian, savedSeeded{uint16(*s.tap), uint16(*s.feed), *s.words, *s.unread, *s.unreadBytes})
}

func (s seededState) Load(r io.Reader) error {
	var saved savedSeeded
	if err := binary.Read(r, binary.LittleEndian, &saved); err != nil {
		return err
	}
	if position := max(saved.Tap, saved.Feed); position >= registerWords {
		return fmt.Errorf("the saved generator is at position %d, expected less than %d", position, registerWords)
	}

	*s.tap, *s.feed, *s.words = int(saved.Tap), int(saved.Feed), saved.Words
	*s.unread, *s.unreadBytes = saved.Unread, saved.UnreadBytes
	return nil
}
