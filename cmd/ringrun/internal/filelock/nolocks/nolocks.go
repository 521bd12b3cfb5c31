// Package nolocks lets tests on Linux imitate file systems without flock.
package nolocks
