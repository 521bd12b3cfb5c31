package membership

import (
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"html"
	"regexp"
	"strings"
	"time"
	"unicode"
)

// ParseTicket finds the output of String in a text. It tolerates words before and after it, and what mail and chat
// programs do: line breaks, quotes and line prefixes, other hyphens, and escapes.
func ParseTicket(s string) (Ticket, error) {
	var first error
	for _, text := range readings(s) {
		text = strings.Map(base64OrSpace, text)
		found := ticketStart.FindAllStringSubmatchIndex(text, -1)
		for i, at := range found {
			end := len(text)
			if i+1 < len(found) {
				end = found[i+1][0]
			}
			t, err := decodeTicket(text[at[2]:end])
			if err == nil {
				return t, nil
			}
			first = cmp.Or(first, err)
		}
	}
	return Ticket{}, cmp.Or(first, ErrTicket)
}

// ticketStart matches the prefix, wherever it is broken, and as its group the base64 with which JSON objects begin.
var ticketStart = regexp.MustCompile(`(?i)` + strings.Join(strings.Split("ringrunticket", ""), `[ -]*`) + `[ -]*(e[ -]*y[ -]*J)`)

// ContainsTicket reports whether text contains a ticket, whole or damaged, perhaps among other words.
func ContainsTicket(text string) bool {
	_, err := ParseTicket(text) // for an altered ticket it wraps ErrTicket
	return err != ErrTicket || strings.Contains(text, TicketPrefix)
}

// RedactTickets shortens each ticket in text to its prefix, so that the text can go into logs and bug reports.
func RedactTickets(text string) string {
	return quotedTicket.ReplaceAllLiteralString(text, TicketPrefix+"…")
}

// quotedTicket matches a ticket by its prefix, whatever has become of the hyphens, with the lines that continue it.
var quotedTicket = regexp.MustCompile(`(?i)ringrun\W*ticket(-|\W+ey)[\w\p{Pd}]+(\W+[\w\p{Pd}]{20,})*`)

func base64OrSpace(r rune) rune {
	if r < 0x80 && (r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r)) {
		return r
	}
	return ' '
}

// decodeTicket decodes the ticket with which text begins, after the prefix. Its JSON tells where it ends.
func decodeTicket(text string) (t Ticket, err error) {
	joined := strings.ReplaceAll(text, " ", "")
	var object json.RawMessage
	err = json.NewDecoder(base64.NewDecoder(base64.RawURLEncoding, strings.NewReader(joined))).Decode(&object)
	word := ticketWord(object)
	switch {
	case errors.As(err, new(*json.SyntaxError)):
		return Ticket{}, alteredError{}
	case err != nil || len(joined) < len(word) && strings.HasPrefix(word, joined):
		return Ticket{}, ErrTicket
	case !beginsWith(text, word) || json.Unmarshal(object, &t) != nil || len(t.Addrs) == 0:
		return Ticket{}, alteredError{}
	}
	t.Expires = time.Unix(t.Until, 0)
	return t, nil
}

// beginsWith reports whether text begins with word, which spaces may break, and no letter or digit is attached to it.
func beginsWith(text, word string) (ok bool) {
	for i := range len(word) {
		if text, ok = strings.CutPrefix(strings.TrimLeft(text, " "), word[i:i+1]); !ok {
			return false
		}
	}
	return text == "" || strings.ContainsAny(text[:1], " -_")
}

// An alteredError is the ErrTicket of a text that is more than the beginning of a ticket.
type alteredError struct{}

func (alteredError) Unwrap() error { return ErrTicket }

func (alteredError) Error() string {
	return "membership: not a whole ticket: some characters are changed or missing: copy it again, or ask for it in a file"
}

// readings returns a text with each combination of repairs. A repair may also do harm; the checksum decides.
func readings(s string) []string {
	all := []string{s}
	for _, repair := range repairs {
		for _, text := range all {
			if repaired := repair(text); repaired != text {
				all = append(all, repaired)
			}
		}
	}
	return all
}

// repairs undo what adds or replaces characters of base64. Others, as in "> " and "\_", are ignored anyway.
var repairs = []func(string) string{
	unescape,
	replacer(`\n.*[>:\]|][ \t]`, "\n"), // names and times before continued lines
	replacer(`[\x{2013}\x{2014}]`, "--"),
	replacer(`[\p{Pd}\x{2212}]`, "-"),
	replacer(`-[ \t]*[\r\n]`, "\n"), // hyphenation
}

func replacer(pattern, by string) func(string) string {
	re := regexp.MustCompile(pattern)
	return func(s string) string { return re.ReplaceAllLiteralString(s, by) }
}

var (
	withoutMarkup = replacer(`</?[a-zA-Z]+(\s[^<>]*)?/?>|\\[nr]|\x1b\[[0-9;]*m`, "\n")
	hexEscape     = regexp.MustCompile(`[=%][0-9A-F]{2}`)
)

// unescape undoes quoted-printable, percent-encoding, HTML, the line breaks of string literals, and a terminal's colours.
func unescape(s string) string {
	s = hexEscape.ReplaceAllStringFunc(strings.NewReplacer("=\r\n", "", "=\n", "").Replace(s), func(escape string) string {
		b, _ := hex.DecodeString(escape[1:]) // the pattern has checked it
		return string(b)
	})
	return html.UnescapeString(withoutMarkup(s))
}
