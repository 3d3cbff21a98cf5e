package main

import (
	"fmt"
	"net"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

// notification is the kernel's struct seccomp_notif.
type notification struct {
	id                   uint64
	thread, flags        uint32
	number, architecture uint32
	instruction          uint64
	arguments            [6]uint64
}

// response is the kernel's struct seccomp_notif_resp.
type response struct {
	id    uint64
	value int64
	error int32
	flags uint32
}

// relay passes each waiting call to the test, one at a time, until all gated processes have ended.
func relay(listener uintptr, socket string) {
	for waitForCall(listener) {
		// Both ioctls fail if the caller was killed meanwhile, and then nobody waits for an answer.
		var call notification
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
			continue
		}
		answer := response{id: call.id, error: -ask(socket, call)}
		if answer.error == 0 {
			answer.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
		}
		unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&answer)))
	}
}

// waitForCall returns false when no process has the filter any more.
func waitForCall(listener uintptr) bool {
	polled := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
	for polled[0].Revents&(unix.POLLIN|unix.POLLHUP) == 0 {
		if _, err := unix.Poll(polled, -1); err != nil && err != unix.EINTR {
			return false
		}
	}
	return polled[0].Revents&unix.POLLIN != 0
}

// ask returns the errno with which the call is to fail, or 0. While nothing listens on the socket, all calls proceed.
func ask(socket string, call notification) (errno int32) {
	test, err := net.Dial("unix", socket)
	if err != nil {
		return 0
	}
	defer test.Close()
	gated := gatedCalls[call.number]
	fmt.Fprintln(test, filepath.Base(call.readLink("exe")), gated.verb, gated.path(call))
	fmt.Fscan(test, &errno)
	return errno
}
