package bridge

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"runtime"
	"strings"
	"sync"
)

// A program changes the learning rate with gorgonia.WithLearnRate(rate)(solver). Gorgonia ignores that for a solver of
// a type that it does not know, and the wrapper cannot notice the call. So this file looks for the mistake in the
// program's source, where that is at hand.

// checkedLines has the result for each source line that was looked at already.
var checkedLines sync.Map

// checkLostOption is called by Bridge.Solver. It returns an error if its caller applies an option to the result.
func checkLostOption() error {
	_, path, line, _ := runtime.Caller(2)
	check := sync.OnceValue(func() error { return findLostOption(path, line) })
	first, _ := checkedLines.LoadOrStore(fmt.Sprint(path, ":", line), check)
	return first.(func() error)()
}

func findLostOption(path string, line int) error {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil
	}
	textOf := func(e ast.Expr) string { return string(source[e.Pos()-file.FileStart : e.End()-file.FileStart]) }

	// The variable to which that line assigns holds the wrapper until the next assignment, or the end of the function.
	for _, function := range file.Decls {
		wrapper := ""
		for node := range ast.Preorder(function) {
			switch node := node.(type) {
			case *ast.AssignStmt:
				target := textOf(node.Lhs[0])
				if files.Position(node.Pos()).Line == line && calledName(node.Rhs[0]) == "Solver" {
					wrapper = target
				} else if target == wrapper {
					wrapper = ""
				}

			case *ast.CallExpr:
				if option := calledName(node.Fun); strings.HasPrefix(option, "With") && len(node.Args) == 1 && textOf(node.Args[0]) == wrapper {
					return fmt.Errorf("bridge: %v: %s has no effect on %s, which is the result of Solver: keep your own solver in a variable, and apply the option to that", files.Position(node.Pos()), option, wrapper)
				}
			}
		}
	}
	return nil
}

// calledName returns the name of the function or method that an expression calls, or "".
func calledName(e ast.Expr) string {
	call, ok := e.(*ast.CallExpr)
	if !ok {
		return ""
	}

	switch function := call.Fun.(type) {
	case *ast.SelectorExpr:
		return function.Sel.Name
	case *ast.Ident:
		return function.Name
	}
	return ""
}
