package membership

import "strings"

// GuestOf returns the name of the guest to which the peer with an ID belongs, or "" if it is the owner's.
func GuestOf(id string) string {
	i := strings.LastIndexByte(id, '@')
	if name := id[i+1:]; i >= 0 && len(name) == 8 && strings.Trim(name, "0123456789abcdef") == "" {
		return name
	}
	return ""
}
