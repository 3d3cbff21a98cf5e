// syscall-gate runs a program, and lets a test decide about each call with which the program or its children sync,
// rename or delete a file:
//
//	syscall-gate SOCKET PROGRAM [ARGUMENT...]
//
// For each call it connects to the Unix socket, and sends the line "PROGRAM VERB PATH". The call waits until the test
// answers with an errno, or closes the connection to let it proceed. The program keeps this process's ID.
//
// It uses seccomp's user notifications (seccomp_unotify(2)), and needs root and Linux 5.19.
package main

import (
	"log"
	"os"
	"os/exec"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// In place of the program, this argument starts the process that serves the notifications.
const relayArgument = "--relay"

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: syscall-gate SOCKET PROGRAM [ARGUMENT...]")
	}
	socket, command := os.Args[1], os.Args[2:]
	if command[0] == relayArgument {
		relay(os.Stdin.Fd(), socket)
		return
	}

	// The filter applies to this thread alone, and to the program that replaces it.
	runtime.LockOSThread()
	relayProcess := exec.Command("/proc/self/exe", socket, relayArgument)
	relayProcess.Stdin, relayProcess.Stderr = installFilter(), os.Stderr

	// The relay ends when no process has the filter any more. So another thread has to start it.
	started := make(chan error)
	go func() { started <- relayProcess.Start() }()
	if err := <-started; err != nil {
		log.Fatal("start the relay: ", err)
	}
	log.Fatal(unix.Exec(command[0], command, os.Environ()))
}

// installFilter makes the gated calls wait, and returns the file that notifies of them.
func installFilter() *os.File {
	loadNumber := unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}
	filter := []unix.SockFilter{loadNumber}
	for number := range gatedCalls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	// Without the second flag, a signal would restart a waiting call, and the test would see it twice.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		log.Fatal("install the seccomp filter: ", errno)
	}
	return os.NewFile(listener, "seccomp")
}
