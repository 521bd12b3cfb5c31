package pages

import (
	"net"
	"testing"
)

// TestPageTokenFollowsFromTheSecret has an answer that was computed with Python's hmac module.
func TestPageTokenFollowsFromTheSecret(t *testing.T) {
	const want = "7dd3cdad2657b8d32d55b147aa1a5bff"
	c := Config{Token: "auto", Secret: []byte("sixteen bytes or more")}
	if got := c.pageToken(&net.TCPAddr{IP: net.IPv4zero}); got != want {
		t.Errorf("token %q, want %q", got, want)
	}
}
