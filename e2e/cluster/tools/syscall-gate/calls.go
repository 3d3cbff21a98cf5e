package main

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

type gatedCall struct {
	verb string
	// path finds the file that the call is about. For a rename, that is the old name.
	path func(notification) string
}

// gatedCalls has the calls by their numbers.
var gatedCalls = map[uint32]gatedCall{
	unix.SYS_FSYNC:     {"sync", descriptorPath},
	unix.SYS_FDATASYNC: {"sync", descriptorPath},
	unix.SYS_RENAMEAT:  {"rename", pathInFolder},
	unix.SYS_RENAMEAT2: {"rename", pathInFolder},
	unix.SYS_UNLINKAT:  {"delete", pathInFolder},
}

func descriptorPath(call notification) string {
	return call.readLink(fmt.Sprint("fd/", int32(call.arguments[0])))
}

func pathInFolder(call notification) string {
	path := call.readString(call.arguments[1])
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(descriptorPath(call), path)
}

// readLink reads a link in the caller's folder of /proc. The result is empty if the caller was killed.
func (call notification) readLink(name string) string {
	target, _ := os.Readlink(fmt.Sprintf("/proc/%d/%s", call.thread, name))
	return target
}

// readString reads a path from the caller's memory. The result is empty if the caller was killed.
func (call notification) readString(address uint64) string {
	memory, err := os.Open(fmt.Sprintf("/proc/%d/mem", call.thread))
	if err != nil {
		return ""
	}
	defer memory.Close()
	buffer := make([]byte, unix.PathMax)
	// The read is short if the mapping ends soon after the string.
	length, _ := memory.ReadAt(buffer, int64(address))
	return unix.ByteSliceToString(buffer[:length])
}
