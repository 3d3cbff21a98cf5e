package main

import "golang.org/x/sys/unix"

// Later architectures lack the calls that take a path alone.
func init() {
	path := func(call notification) string { return call.readString(call.arguments[0]) }
	gatedCalls[unix.SYS_RENAME] = gatedCall{"rename", path}
	gatedCalls[unix.SYS_UNLINK] = gatedCall{"delete", path}
	gatedCalls[unix.SYS_RMDIR] = gatedCall{"delete", path}
}
