package protocol

import (
	"fmt"
	"strconv"
	"strings"
)

// decodeJSON returns the count elements of an array that is either flat or nested as shape describes.
// data must be valid JSON.
func decodeJSON(data string, shape []int, count int) ([]float32, error) {
	if strings.Count(data, "[") <= 1 {
		shape = []int{count}
	}

	room := min(count, len(data)/len("0,"))
	s := arrayScanner{text: data, elements: make([]float32, 0, room)}
	err := s.array(shape)
	return s.elements, err
}

// An arrayScanner collects the numbers of nested arrays. They are nearly all of a request, and a general JSON decoder
// would take longer for them than a small model's forward pass. The scanner relies on the text being valid JSON:
// inside an array, a closing bracket always comes before the end of the text.
type arrayScanner struct {
	text     string
	offset   int
	elements []float32
}

// array reads an array of the given shape.
func (s *arrayScanner) array(shape []int) (err error) {
	if s.peek() != '[' {
		return fmt.Errorf(`"data" has %.20q where the shape requires an array`, s.text[s.offset:])
	}
	s.offset++

	length := 0
	for ; s.peek() != ']'; length++ {
		if len(shape) > 1 {
			err = s.array(shape[1:])
		} else {
			err = s.number()
		}
		if err != nil {
			return err
		}
	}
	s.offset++

	if length != shape[0] {
		return fmt.Errorf(`"data" has an array of length %d where the shape requires %d`, length, shape[0])
	}
	return nil
}

// peek skips commas and white space, and returns the next byte.
func (s *arrayScanner) peek() byte {
	for isSeparator(s.text[s.offset]) {
		s.offset++
	}
	return s.text[s.offset]
}

func isSeparator(c byte) bool { return c == ',' || c <= ' ' }

// number reads one element.
func (s *arrayScanner) number() error {
	end := s.offset
	for !isSeparator(s.text[end]) && s.text[end] != ']' {
		end++
	}
	token := s.text[s.offset:end]
	s.offset = end

	value, ok := parseNumber(token)
	if !ok {
		return fmt.Errorf("element %d is %.40s, which is not a finite FP32 number", len(s.elements), token)
	}
	s.elements = append(s.elements, value)
	return nil
}

// parseNumber is strconv.ParseFloat with a shortcut for small whole numbers, such as pixels, tokens and zeros.
func parseNumber(token string) (_ float32, ok bool) {
	const exactDigits = 7 // a float32 holds every whole number of this length

	whole := 0
	for i, c := range []byte(strings.TrimSuffix(token, ".0")) {
		if c < '0' || c > '9' || i == exactDigits {
			value, err := strconv.ParseFloat(token, 32)
			return float32(value), err == nil
		}
		whole = 10*whole + int(c-'0')
	}
	return float32(whole), true
}
