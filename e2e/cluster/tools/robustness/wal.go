package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

func init() {
	// Otherwise each copy allocates 64 MB twice.
	wal.SegmentSizeBytes = 1 << 20
}

// persistedRequests has etcd merge the members' WALs. None has to be complete, but a gap in all of them is an error.
//
// It works on copies. etcd's reader would repair the file of a running member, only logs that it can't read a WAL, and
// gives up at entries that its own tests don't cause.
func persistedRequests(logger *zap.Logger, walsFolder, reportFolder string) ([]model.EtcdRequest, error) {
	members, err := os.ReadDir(walsFolder)
	if err != nil {
		return nil, err
	}
	for _, member := range members {
		to := datadir.ToWALDir(filepath.Join(reportFolder, "server-"+member.Name()))
		if err := copyWAL(logger, filepath.Join(walsFolder, member.Name()), to); err != nil {
			return nil, fmt.Errorf("%s: %w", member.Name(), err)
		}
	}
	return report.LoadClusterPersistedRequests(logger, reportFolder)
}

func copyWAL(logger *zap.Logger, from, to string) error {
	state, entries, err := report.ReadAllWALEntries(logger, from)
	if err != nil {
		return err
	}
	if len(entries) == 0 {
		return errors.New("no entries")
	}
	for _, entry := range entries {
		if entry.GetType() == raftpb.EntryNormal && isBookkeeping(entry.Data) {
			entry.Data = nil
		}
	}
	copied, err := wal.Create(logger, to, nil)
	if err != nil {
		return err
	}
	return errors.Join(copied.Save(state, entries), copied.Close())
}

// isBookkeeping recognizes the requests that etcd's reader doesn't know, and that touch no key or lease.
func isBookkeeping(data []byte) bool {
	var request etcdserverpb.InternalRaftRequest
	if proto.Unmarshal(data, &request) != nil {
		// etcd 3.5 publishes its members and its version at these paths of the v2 store.
		return bytes.Contains(data, []byte("/0/members/")) || bytes.Contains(data, []byte("/0/version"))
	}
	// Stewards list the alarms, which goes through Raft.
	return request.Alarm != nil && request.Alarm.Action == etcdserverpb.AlarmRequest_GET
}
