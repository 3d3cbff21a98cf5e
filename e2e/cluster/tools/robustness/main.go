// Command robustness sends the traffic of etcd's robustness tests to an empty cluster, and has their validation judge
// the history: linearizability, the guarantees of watches, and reads of earlier revisions.
//
//	robustness -endpoints URL[,URL...] -wals FOLDER -report FOLDER [-pause DURATION]
//
// It prints "ready" when the traffic flows. The caller then does something to the cluster, writes the client URLs of the
// remaining members to standard input, and closes that. The last line printed is the verdict. The exit code is 1 for a
// violation, and 2 if the history proves nothing.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"go.uber.org/zap"
)

var (
	endpoints    = flag.String("endpoints", "", "client URLs without TLS, separated by commas")
	walsFolder   = flag.String("wals", "", "has a folder of WAL files for each member, by the end of the input")
	reportFolder = flag.String("report", "", "a new folder for the history, in the format of etcd's reports")
	pause        = flag.Duration("pause", 200*time.Millisecond, "between the requests of each of the six clients")
)

func main() {
	flag.Parse()
	if *endpoints == "" || *walsFolder == "" || *reportFolder == "" || *pause < volleySpacing {
		flag.Usage()
		os.Exit(2)
	}
	switch counts, err := run(); {
	case err == nil:
		fmt.Println("valid:", counts)
	case errors.Is(err, errViolation):
		fmt.Println(err)
		os.Exit(1)
	default:
		fmt.Println("undecided:", err)
		os.Exit(2)
	}
}

func run() (counts, error) {
	logger, err := zap.NewDevelopment(zap.IncreaseLevel(zap.WarnLevel), zap.AddStacktrace(zap.PanicLevel))
	if err != nil {
		return counts{}, err
	}
	// etcd deletes the folder before it saves a report, so it must not be one that exists.
	if err := os.Mkdir(*reportFolder, 0o700); err != nil {
		return counts{}, err
	}
	history, err := record(logger, strings.Split(*endpoints, ","), *pause, waitForCaller)
	if err != nil {
		return counts{}, err
	}
	if err := judge(logger, history, *walsFolder, *reportFolder); err != nil {
		return counts{}, err
	}
	counts := count(history)
	return counts, counts.checkEnough()
}

func waitForCaller() (members []string, err error) {
	fmt.Println("ready")
	input, err := io.ReadAll(os.Stdin)
	if err != nil {
		return nil, err
	}
	if members = strings.Fields(string(input)); len(members) == 0 {
		return nil, errors.New("the input names no member")
	}
	return members, nil
}
