package python

import (
	"bytes"
	"errors"
	"io"
	"slices"

	"github.com/ringrun/ringrun/elastic"
)

// A loan is the state of a script, by reference to the memory of its host; see loans.py. It is saved as
//
//	+------------------------------+----------------------+--------------------+
//	| hashes of the frozen tensors | the averaged buffers | the script's token |
//	+------------------------------+----------------------+--------------------+
//
// A newcomer has the frozen tensors from its preview, unless they have changed since.
type loan struct{ model *model }

const tokenBytes = 16

// Loan lets package elastic hand the state to a newcomer of this host without a copy.
func (s *scriptState) Loan() elastic.State {
	if !s.training {
		return nil
	}
	return loan{s.model}
}

// Save implements elastic.State.
func (l loan) Save(w io.Writer) error {
	m := l.model
	if err := m.stage(); err != nil {
		return err
	}
	done, err := m.script.order(answer{Order: "lend"})
	if err != nil {
		return err
	}
	if done.Declined {
		return errors.ErrUnsupported
	}

	token, err := m.script.payload(&done)
	if err != nil {
		return err
	}
	_, err = w.Write(slices.Concat([]byte(m.hashFrozen()), l.buffers(), token))
	return err
}

// Load implements elastic.State.
func (l loan) Load(r io.Reader) error {
	m := l.model
	saved, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if err := m.stage(); err != nil {
		return err
	}

	buffers, token, ok := parseLoan(saved, m.hashFrozen(), len(l.buffers()))
	if !ok {
		return errors.ErrUnsupported
	}
	done, err := m.script.order(answer{Order: "borrow"}, token)
	if err != nil {
		return err
	}
	if done.Declined {
		return errors.ErrUnsupported
	}

	copy(l.buffers(), buffers)
	return nil
}

// parseLoan splits a saved loan. ok is false unless it is of a model with these frozen tensors and buffers.
func parseLoan(saved []byte, frozen string, bufferBytes int) (buffers, token []byte, ok bool) {
	rest, ok := bytes.CutPrefix(saved, []byte(frozen))
	if !ok || len(rest) != bufferBytes+tokenBytes {
		return nil, nil, false
	}
	return rest[:bufferBytes], rest[bufferBytes:], true
}

// buffers returns the memory of the averaged buffers.
func (l loan) buffers() []byte {
	if l.model.buffers == nil {
		return nil
	}
	return l.model.weights[len(l.model.weights)-1].Bytes()
}
