package main

import (
	"context"
	"errors"
	"fmt"

	v1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
)

const (
	name    = "druid-dev/local"
	claims  = "persistentvolumeclaims"
	volumes = "persistentvolumes"

	// The annotations by which Kubernetes and an external provisioner talk.
	wantedProvisioner = "volume.kubernetes.io/storage-provisioner"
	selectedNode      = "volume.kubernetes.io/selected-node"
	provisionedBy     = "pv.kubernetes.io/provisioned-by"
)

type provisioner struct {
	core, storage *rest.RESTClient
	disks         disks
}

func (p provisioner) reconcileClaim(ctx context.Context, claim *v1.PersistentVolumeClaim) error {
	switch {
	case claim.DeletionTimestamp != nil:
		return nil
	case claim.Spec.VolumeName == "" && claim.Annotations[wantedProvisioner] == name:
		return p.provision(ctx, claim)
	case claim.Status.Phase == v1.ClaimBound && claim.Spec.Resources.Requests.Storage().Cmp(*claim.Status.Capacity.Storage()) > 0:
		return p.grow(ctx, claim)
	}
	return nil
}

// provision is idempotent: the volume has the claim's UID in its name.
func (p provisioner) provision(ctx context.Context, claim *v1.PersistentVolumeClaim) error {
	node := claim.Annotations[selectedNode]
	if node == "" {
		return errors.New("no node selected: the class needs volumeBindingMode WaitForFirstConsumer")
	}
	var class storagev1.StorageClass
	if err := p.storage.Get().Resource("storageclasses").Name(*claim.Spec.StorageClassName).Do(ctx).Into(&class); err != nil {
		return err
	}
	volumeName, size := "pvc-"+string(claim.UID), claim.Spec.Resources.Requests.Storage()
	source, err := p.disks.create(volumeName, class.Parameters["fsType"], size.Value())
	if err != nil {
		return err
	}
	volume := &v1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: volumeName, Annotations: map[string]string{provisionedBy: name}},
		Spec: v1.PersistentVolumeSpec{
			AccessModes:                   claim.Spec.AccessModes,
			Capacity:                      v1.ResourceList{v1.ResourceStorage: *size},
			ClaimRef:                      &v1.ObjectReference{APIVersion: "v1", Kind: "PersistentVolumeClaim", Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
			StorageClassName:              class.Name,
			PersistentVolumeReclaimPolicy: *class.ReclaimPolicy,
			PersistentVolumeSource:        v1.PersistentVolumeSource{Local: source},
			NodeAffinity: &v1.VolumeNodeAffinity{Required: &v1.NodeSelector{NodeSelectorTerms: []v1.NodeSelectorTerm{{
				MatchExpressions: []v1.NodeSelectorRequirement{{Key: v1.LabelHostname, Operator: v1.NodeSelectorOpIn, Values: []string{node}}},
			}}}},
		},
	}
	if err := p.core.Post().Resource(volumes).Body(volume).Do(ctx).Error(); !apierrors.IsAlreadyExists(err) {
		return err
	}
	return nil
}

// grow does what an external resizer does: it raises the capacity of a volume to what its claim asks for. The rest is left to
// kubelet, which grows the file system and reports the new size once a pod uses the volume.
func (p provisioner) grow(ctx context.Context, claim *v1.PersistentVolumeClaim) error {
	var volume v1.PersistentVolume
	if err := p.core.Get().Resource(volumes).Name(claim.Spec.VolumeName).Do(ctx).Into(&volume); err != nil {
		return err
	}
	wanted := claim.Spec.Resources.Requests.Storage()
	if volume.Annotations[provisionedBy] != name || wanted.Cmp(*volume.Spec.Capacity.Storage()) <= 0 {
		return nil
	}
	if err := p.disks.grow(volume.Name, volume.Spec.Local, wanted.Value()); err != nil {
		return err
	}
	capacity := fmt.Appendf(nil, `{"spec": {"capacity": {"storage": "%s"}}}`, wanted)
	if err := p.core.Patch(types.StrategicMergePatchType).Resource(volumes).Name(volume.Name).Body(capacity).Do(ctx).Error(); err != nil {
		return err
	}
	pending := []byte(`{"status": {"conditions": [{"type": "FileSystemResizePending", "status": "True"}]}}`)
	return p.core.Patch(types.StrategicMergePatchType).Namespace(claim.Namespace).Resource(claims).Name(claim.Name).
		SubResource("status").Body(pending).Do(ctx).Error()
}

// reconcileVolume deletes a volume whose claim is gone. The precondition keeps one that has changed since the cache saw it.
func (p provisioner) reconcileVolume(ctx context.Context, volume *v1.PersistentVolume) error {
	if volume.Annotations[provisionedBy] != name || volume.Status.Phase != v1.VolumeReleased ||
		volume.Spec.PersistentVolumeReclaimPolicy != v1.PersistentVolumeReclaimDelete {
		return nil
	}
	unchanged := metav1.NewRVDeletionPrecondition(volume.ResourceVersion)
	err := p.core.Delete().Resource(volumes).Name(volume.Name).Body(unchanged).Do(ctx).Error()
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	} else if err != nil {
		return err
	}
	return p.disks.remove(volume.Name)
}
