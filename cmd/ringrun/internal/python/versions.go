package python

import (
	"fmt"
)

// otherVersions remembers a peer whose torch or Python differs from this one's. That explains many refusals.
type otherVersions struct {
	// own is the value of digest.Versions on this peer.
	own string
	// difference names both peers' versions. It is empty if no such peer is known.
	difference string
}

// note records the versions of a peer, which are empty if its build does not report them.
func (v *otherVersions) note(id, versions string) {
	if versions != "" && versions != v.own {
		v.difference = fmt.Sprintf("this peer has %s, and %s has %s", v.own, id, versions)
	}
}

// explain adds the difference to an error.
func (v *otherVersions) explain(err error) error {
	if err == nil || v.difference == "" {
		return err
	}
	return fmt.Errorf("%w (%s)", err, v.difference)
}
