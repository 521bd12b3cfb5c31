package elastic

import "context"

// CheckIgnored is for adapters whose errors a program may ignore. check returns such an error, or nil. It is called
// before the run ends, which then fails with that error.
func CheckIgnored(g *Group, check func() error) {
	g.ignored.checks = append(g.ignored.checks, check)
}

// ignoredErrors is the feature (see features.go) that calls those functions.
type ignoredErrors struct {
	noHooks
	checks []func() error
}

func (i *ignoredErrors) afterPasses(context.Context) error { return i.first() }

func (i *ignoredErrors) fillLastReport(*report) error { return i.first() }

func (i *ignoredErrors) first() error {
	for _, check := range i.checks {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}
