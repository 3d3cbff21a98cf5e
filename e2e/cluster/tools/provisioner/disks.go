package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	v1 "k8s.io/api/core/v1"
)

// disks is the directory with what holds the volumes' data.
type disks string

func (d disks) folder(volume string) string { return filepath.Join(string(d), volume) }
func (d disks) file(volume string) string   { return d.folder(volume) + ".img" }

// create makes a directory, or with an fsType a loop device of that size, which kubelet formats.
func (d disks) create(volume, fsType string, size int64) (*v1.LocalVolumeSource, error) {
	if fsType == "" {
		// Owned by root like a fresh disk: a pod that does not run as root needs an fsGroup.
		return &v1.LocalVolumeSource{Path: d.folder(volume)}, os.MkdirAll(d.folder(volume), 0o755)
	}
	if _, err := run("truncate", "--size", fmt.Sprintf(">%d", size), d.file(volume)); err != nil {
		return nil, err
	}
	device, err := run("losetup", "--find", "--show", "--nooverlap", d.file(volume))
	return &v1.LocalVolumeSource{Path: device, FSType: &fsType}, err
}

func (d disks) grow(volume string, source *v1.LocalVolumeSource, size int64) error {
	if source.FSType == nil {
		return nil
	}
	if err := os.Truncate(d.file(volume), size); err != nil {
		return err
	}
	_, err := run("losetup", "--set-capacity", source.Path)
	return err
}

// remove finds a loop device by its file: the device in the volume's spec may belong to another volume by now.
func (d disks) remove(volume string) error {
	if _, err := os.Stat(d.file(volume)); err != nil {
		return os.RemoveAll(d.folder(volume))
	}
	devices, err := run("losetup", "--associated", d.file(volume), "--noheadings", "--output", "NAME")
	if err != nil {
		return err
	}
	for _, device := range strings.Fields(devices) {
		if _, err := run("losetup", "--detach", device); err != nil {
			return err
		}
	}
	return os.Remove(d.file(volume))
}

func run(program string, arguments ...string) (string, error) {
	output, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, output)
	}
	return strings.TrimSpace(string(output)), nil
}
