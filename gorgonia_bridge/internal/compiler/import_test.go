package compiler_test

import (
	"reflect"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/compiler"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/unexported"
)

func init() {
	compiler.Refit = blas.Refit
	compiler.RefitWith = refitWith
	compiler.FastBLAS = blas.Implementation{}
	compiler.Conv2d = blas.Conv2d
	compiler.MaxPool2D = blas.MaxPool2D
}

func refitWith(vm gorgonia.VM, seeds func() uint64) (program func() *compiler.Program, err error) {
	var machine *divide.Machine
	hooks := divide.Whole(func(*gorgonia.Node) divide.Receiver { return divide.Receiver{} }, nil)
	hooks.Run = func(m *divide.Machine) error {
		machine = m
		return m.RunAlone(seeds())
	}

	program = func() *compiler.Program {
		pass := reflect.ValueOf(machine).Elem().FieldByName("alone").Elem()
		return unexported.Field(pass, "program").Interface().(*compiler.Program)
	}
	return program, divide.TakeOver(vm, hooks)
}
