package elastic

import (
	"strings"
	"testing"
	"time"
)

// Two pods of three come after the third has finished the run. They train again only if the user has allowed so few.
func TestLatePodsBeginNoRun(t *testing.T) {
	t.Parallel()
	for _, minimum := range []int{0, 2} {
		simulate(t, func(t *testing.T) {
			c := newCluster(t, someSamples)
			c.minimum = minimum
			c.config = func(_ int, cfg *Config) {
				cfg.completions = 3
				cfg.Membership.ExpectTimeout = time.Second
				cfg.Membership.StartTimeout = 5 * time.Second
			}
			founder, second := c.start(3), c.start(3)
			<-founder.done

			if minimum == 2 {
				c.check()
				return
			}
			if founder.err == nil || !strings.Contains(founder.err.Error(), "which takes 3 peers") {
				t.Errorf("the first pod ends with %v, want a refusal to begin", founder.err)
			}
			c.wait()
			if second.err == nil {
				t.Error("the second pod has trained")
			}
		})
	}
}
