// Evaluates the health checks for Argo CD and Flux with the interpreters that those use.
//
//	health-checks FOLDER_OF_CHECKS FILE_OF_CASES
//
// An object without metadata has generation 2.
package main

import (
	"fmt"
	"log"
	"os"

	"cel.dev/cel-go/cel"
	lua "github.com/yuin/gopher-lua"
	"sigs.k8s.io/yaml"
)

type object = map[string]any

func main() {
	var argo struct{ Data map[string]string }
	var flux struct {
		Spec struct{ HealthCheckExprs []map[string]string }
	}
	var cases []struct {
		Name   string
		Object object
		Expect [2]string
	}
	read(os.Args[1]+"/argocd-cm.yaml", &argo)
	read(os.Args[1]+"/flux.yaml", &flux)
	read(os.Args[2], &cases)
	expressions := map[string]map[string]string{}
	for _, entry := range flux.Spec.HealthCheckExprs {
		expressions[entry["kind"]] = entry
	}
	for _, c := range cases {
		kind := c.Object["kind"].(string)
		log.SetPrefix(fmt.Sprintf("an %s that %s: ", kind, c.Name))
		if c.Object["metadata"] == nil {
			c.Object["metadata"] = object{"generation": 2.0}
		}
		script := argo.Data["resource.customizations.health.druid.gardener.cloud_"+kind]
		found := [2]string{argoHealth(script, c.Object), fluxHealth(expressions[kind], c.Object)}
		if found != c.Expect {
			log.Fatalf("%v, not %v", found, c.Expect)
		}
	}
	fmt.Printf("health checks: %d cases passed\n", len(cases))
}

// Argo CD gives scripts few of Lua's libraries.
func argoHealth(script string, obj object) string {
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	defer state.Close()
	lua.OpenBase(state)
	state.SetGlobal("obj", toLua(state, obj))
	check(state.DoString(script))
	return state.GetField(state.Get(-1), "status").String()
}

func toLua(state *lua.LState, value any) lua.LValue {
	table := state.NewTable()
	switch value := value.(type) {
	case string:
		return lua.LString(value)
	case bool:
		return lua.LBool(value)
	case float64:
		return lua.LNumber(value)
	case []any:
		for _, item := range value {
			table.Append(toLua(state, item))
		}
	case object:
		for key, item := range value {
			table.RawSetString(key, toLua(state, item))
		}
	default:
		log.Fatalf("no conversion of %T", value)
	}
	return table
}

// Flux compares the generations, and then takes the first expression that is true.
func fluxHealth(expressions map[string]string, obj object) string {
	generation := obj["metadata"].(object)["generation"]
	if observed, ok := obj["status"].(object)["observedGeneration"]; ok && observed != generation {
		return "InProgress"
	}
	switch {
	case holds(expressions["inProgress"], obj):
	case holds(expressions["failed"], obj):
		return "Failed"
	case holds(expressions["current"], obj):
		return "Current"
	}
	return "InProgress"
}

func holds(expression string, obj object) bool {
	env, err := cel.NewEnv()
	check(err)
	tree, issues := env.Parse(expression)
	check(issues.Err())
	program, err := env.Program(tree)
	check(err)
	result, _, err := program.Eval(obj)
	check(err)
	return result.Value().(bool)
}

func read(file string, into any) {
	text, err := os.ReadFile(file)
	check(err)
	check(yaml.Unmarshal(text, into))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
