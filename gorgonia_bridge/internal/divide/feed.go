package divide

import (
	"errors"
	"fmt"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/readable"
)

// A feed gives a node of a pass its version of a variable or a constant. The program may bind another value before each pass.
type feed struct {
	version
	rows  span
	bound *gorgonia.Value

	// view is pointed at the elements. Unlike the program's tensor it never counts as a view, which a reshape would copy.
	view *tensor.Dense
	// room has the rows if they are not consecutive.
	room []byte
}

func (f *feed) load() error {
	n := f.node
	v, err := n.givenValue()
	if err != nil {
		return err
	}

	elements := n.elementsOf(v)
	switch {
	case f.as == whole && (elements == nil || len(n.shape) == 0):
		*f.bound = v // the compiler copies a view only if an op needs all of it
		return nil
	case f.as == whole:
		f.show(elements)
		return nil
	case elements == nil:
		if elements = n.elementsOf(engine.Flattened(v)); elements == nil {
			return fmt.Errorf("node %v cannot be divided: its value must be a dense tensor of %v with the shape %v, and without a mask", n.source, n.dtype, n.shape)
		}
	}

	if rowBytes := int(f.as) * n.elementBytes(); rowBytes*f.rows.all == len(elements) {
		f.show(elements[f.rows.lo*rowBytes : f.rows.hi*rowBytes])
		return nil
	}
	if f.room == nil {
		f.room = newMemory(f.rows.bytesOf(n, f.as))
	}
	f.rows.take(f.room, elements, n, f.as)
	f.show(f.room)
	return nil
}

func (f *feed) show(elements []byte) {
	if f.view == nil {
		f.view = tensorOver(elements, f.node.dtype, f.rows.shapeOf(f.node, f.as))
	}
	f.view.Raw = elements
	*f.bound = f.view
}

// givenValue returns the present value of a variable or a constant.
func (n *node) givenValue() (gorgonia.Value, error) {
	v := n.source.Value()
	if v == nil {
		return nil, fmt.Errorf("no value bound to node %v", n.source)
	}
	if standIn, is := v.(*readable.OnlyThroughGorgoniaRead); is {
		if standIn.Dense == nil {
			return nil, errors.New(standIn.String())
		}
		return standIn.Dense, nil
	}
	return v, nil
}
