// `helm lint --strict` and `helm template`, by Helm's own packages. The rest of Helm talks to clusters, and would take
// many times as long to build.
//
//	helm lint CHART NAMESPACE <VALUES
//	helm template CHART NAMESPACE RELEASE [LIVE] <VALUES
//
// LIVE is an object as JSON. With it the chart is rendered as for an upgrade, in which `lookup` finds that object.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sort"
	"strings"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/lint"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// A cluster with one object.
type cluster struct {
	dynamic.NamespaceableResourceInterface
	live *unstructured.Unstructured
	kind string
}

func (c cluster) GetClientFor(_, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	c.kind = kind
	return c, true, nil
}

func (c cluster) Namespace(string) dynamic.ResourceInterface { return c }

func (c cluster) Get(_ context.Context, name string, _ metav1.GetOptions, _ ...string) (*unstructured.Unstructured, error) {
	if c.kind != c.live.GetKind() || name != c.live.GetName() {
		return nil, apierrors.NewNotFound(schema.GroupResource{Resource: c.kind}, name)
	}
	return c.live, nil
}

func check(chart, namespace string, values map[string]any) error {
	found := []error{}
	for _, message := range lint.RunAll(chart, values, namespace).Messages {
		if message.Severity > 1 { // more than a remark
			found = append(found, message)
		}
	}
	return errors.Join(found...)
}

func render(chart, namespace, release string, live []string, values map[string]any) error {
	loaded, err := loader.LoadDir(chart)
	if err != nil {
		return err
	}
	options := common.ReleaseOptions{Name: release, Namespace: namespace, Revision: 1, IsInstall: true}
	existing := cluster{live: &unstructured.Unstructured{}}
	if len(live) > 0 {
		options.Revision, options.IsInstall, options.IsUpgrade = 2, false, true
		if err := existing.live.UnmarshalJSON([]byte(live[0])); err != nil {
			return err
		}
	}
	all, err := util.ToRenderValues(loaded, values, options, common.DefaultCapabilities)
	if err != nil {
		return err
	}
	files, err := engine.RenderWithClientProvider(loaded, all, existing)
	if err != nil {
		return err
	}
	names := []string{}
	for name := range files {
		names = append(names, name)
	}
	sort.Strings(names)
	for _, name := range names {
		if strings.HasSuffix(name, ".yaml") {
			fmt.Printf("---\n# Source: %s\n%s\n", name, files[name])
		}
	}
	return nil
}

func main() {
	text, err := io.ReadAll(os.Stdin)
	if err == nil {
		var values common.Values
		if values, err = common.ReadValues(text); err == nil {
			if os.Args[1] == "lint" {
				err = check(os.Args[2], os.Args[3], values)
			} else {
				err = render(os.Args[2], os.Args[3], os.Args[4], os.Args[5:], values)
			}
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
