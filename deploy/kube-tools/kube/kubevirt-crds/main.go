// A program that prints, as a JSON list, custom resource definitions of
// VirtualMachine and VirtualMachineInstance. Their schemas are derived from
// KubeVirt's own Go types, so an API server rejects a field that KubeVirt does
// not have, or a value of the wrong type. Rules that KubeVirt declares in
// comments, such as enumerations and defaults, are not included.
package main

import (
	"encoding/json"
	"log"
	"maps"
	"os"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	kubevirt "kubevirt.io/api/core/v1"
)

type object = map[string]any

// schema returns the OpenAPI schema of the JSON encoding of a type.
func schema(t reflect.Type) object {
	switch t {
	case reflect.TypeFor[resource.Quantity](), reflect.TypeFor[intstr.IntOrString]():
		return object{"x-kubernetes-int-or-string": true}
	case reflect.TypeFor[metav1.Time](), reflect.TypeFor[metav1.Duration](), reflect.TypeFor[[]byte]():
		return object{"type": "string"}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return schema(t.Elem())
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Int, reflect.Int32, reflect.Int64, reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32,
		reflect.Uint64:
		return object{"type": "integer"}
	case reflect.Slice:
		return object{"type": "array", "items": schema(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": schema(t.Elem())}
	case reflect.Struct:
		return object{"type": "object", "properties": properties(t)}
	}
	log.Fatalf("the type %s has no schema; add a case for it", t)
	return nil
}

// properties returns the schemas of the fields of a struct, including those of inlined structs.
func properties(t reflect.Type) object {
	fields := object{}
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case name == "-" || !field.IsExported():
		case name == "" && field.Anonymous:
			maps.Copy(fields, schema(field.Type)["properties"].(object))
		case name == "":
			fields[field.Name] = schema(field.Type)
		default:
			fields[name] = schema(field.Type)
		}
	}
	return fields
}

func definition(t reflect.Type) object {
	root := schema(t)
	// The API server supplies the schema of the top-level metadata.
	delete(root["properties"].(object), "metadata")
	group, plural := kubevirt.GroupVersion.Group, strings.ToLower(t.Name())+"s"
	return object{
		"metadata": object{"name": plural + "." + group},
		"spec": object{
			"group": group,
			"scope": "Namespaced",
			"names": object{"kind": t.Name(), "plural": plural},
			"versions": []object{{
				"name":         kubevirt.GroupVersion.Version,
				"served":       true,
				"storage":      true,
				"subresources": object{"status": object{}},
				"schema":       object{"openAPIV3Schema": root},
			}},
		},
	}
}

func main() {
	definitions := []object{
		definition(reflect.TypeFor[kubevirt.VirtualMachine]()),
		definition(reflect.TypeFor[kubevirt.VirtualMachineInstance]()),
	}
	if err := json.NewEncoder(os.Stdout).Encode(definitions); err != nil {
		log.Fatal(err)
	}
}
