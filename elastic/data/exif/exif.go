// Package exif reads the orientation tag of a photo, and maps pixels so that it is upright.
//
// This package serves ringrun itself. Training programs do not need to import it.
package exif

import (
	"bytes"
	"encoding/binary"
	"image"
)

// A Posture is the Exif orientation: 1 is upright, and 2 to 8 are rotated or mirrored.
type Posture uint8

// transposed reports whether columns must become rows.
func (p Posture) transposed() bool { return p >= 5 }

// Turn exchanges width and height if the image is on its side.
func (p Posture) Turn(size image.Point) image.Point {
	if p.transposed() {
		return image.Pt(size.Y, size.X)
	}
	return size
}

// From returns which pixel of the file belongs at x, y of the upright image, which has the given size.
func (p Posture) From(x, y int, size image.Point) (column, row int) {
	if p == 2 || p == 3 || p == 6 || p == 7 {
		x = size.X - 1 - x
	}
	if p == 3 || p == 4 || p == 7 || p == 8 {
		y = size.Y - 1 - y
	}
	if p.transposed() {
		return y, x
	}
	return x, y
}

// Of returns the posture in the bytes of a JPEG, PNG or WebP file, or 1 if there is none. The first bytes of a JPEG
// or PNG file suffice; WebP has it behind the pixels.
//
//	FF D8 | FF E1 | length | Exif 0 0 | II or MM, 42 | offset of the tags | … | tags
//	                                    ^ offsets count from here; chunks of PNG and WebP begin here
func Of(file []byte) Posture {
	for b, is := bytes.CutPrefix(file, []byte("\x89PNG\r\n\x1a\n")); is && len(b) > 8; {
		if string(b[4:8]) == "eXIf" {
			return postureIn(b[8:])
		}
		b = b[min(12+uint64(binary.BigEndian.Uint32(b)), uint64(len(b))):]
	}
	for b := file[min(12, len(file)):]; bytes.HasPrefix(file, []byte("RIFF")) && len(b) > 8; {
		if string(b[:4]) == "EXIF" {
			return postureIn(bytes.TrimPrefix(b[8:], []byte("Exif\x00\x00")))
		}
		b = b[min(8+(uint64(binary.LittleEndian.Uint32(b[4:]))+1)&^1, uint64(len(b))):]
	}
	for b, is := bytes.CutPrefix(file, []byte{0xff, 0xd8}); is && len(b) > 4 && b[0] == 0xff; {
		n := 2 + int(binary.BigEndian.Uint16(b[2:]))
		if n > len(b) || b[1] == 0xda { // 0xda starts the pixel data
			break
		}
		if text, is := bytes.CutPrefix(b[4:max(n, 4)], []byte("Exif\x00\x00")); is && b[1] == 0xe1 {
			return postureIn(text)
		}
		b = b[n:]
	}
	return 1
}

func postureIn(exif []byte) Posture {
	if len(exif) < 8 {
		return 1
	}
	var order binary.ByteOrder = binary.BigEndian
	if exif[0] == 'I' {
		order = binary.LittleEndian
	}
	at := uint64(order.Uint32(exif[4:]))
	if at+2 > uint64(len(exif)) {
		return 1
	}
	tags := exif[at+2:]
	for range order.Uint16(exif[at:]) {
		if len(tags) < 12 {
			break
		}
		if p := order.Uint16(tags[8:]); order.Uint16(tags) == 0x112 && p >= 1 && p <= 8 {
			return Posture(p)
		}
		tags = tags[12:]
	}
	return 1
}
