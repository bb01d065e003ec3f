// Command gotemplate renders templates with Go's text/template and Sprig, as the oracle for hanse-template.
//
// It reads {"values": YAML, "templates": [...]} from standard input, and writes a JSON array with the output of each
// template, or null where it fails.
package main

import (
	"encoding/json"
	"errors"
	"log"
	"os"
	"strings"
	"text/template"

	"github.com/Masterminds/sprig/v3"
	typed "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

// helmFunctions returns the functions that Helm adds to Sprig.
func helmFunctions(root *template.Template) template.FuncMap {
	fromYAML := func(text string) (value any, err error) {
		err = yaml.Unmarshal([]byte(text), &value)
		return value, err
	}
	return template.FuncMap{
		"fromYaml":      fromYAML,
		"fromYamlArray": fromYAML,
		"fromJsonArray": fromYAML,
		"toYaml": func(value any) (string, error) {
			text, err := yaml.Marshal(value)
			return strings.TrimSuffix(string(text), "\n"), err
		},
		"include": func(name string, data any) (string, error) {
			var out strings.Builder
			err := root.ExecuteTemplate(&out, name, data)
			return out.String(), err
		},
		"required": func(message string, value any) (any, error) {
			if value == nil || value == "" {
				return nil, errors.New(message)
			}
			return value, nil
		},
	}
}

func render(source, valuesYAML string) *string {
	// This decoder keeps integers apart from floating-point numbers.
	var values map[string]any
	if err := typed.Unmarshal([]byte(valuesYAML), &values); err != nil {
		log.Fatal(err)
	}
	root := template.New("root")
	if _, err := root.Funcs(sprig.TxtFuncMap()).Funcs(helmFunctions(root)).Parse(source); err != nil {
		return nil
	}
	var out strings.Builder
	if err := root.Execute(&out, map[string]any{"Values": values}); err != nil {
		return nil
	}
	// As in Helm, a missing value prints nothing.
	text := strings.ReplaceAll(out.String(), "<no value>", "")
	return &text
}

func main() {
	var request struct {
		Values    string
		Templates []string
	}
	if err := json.NewDecoder(os.Stdin).Decode(&request); err != nil {
		log.Fatal(err)
	}
	outputs := []*string{}
	for _, source := range request.Templates {
		outputs = append(outputs, render(source, request.Values))
	}
	if err := json.NewEncoder(os.Stdout).Encode(outputs); err != nil {
		log.Fatal(err)
	}
}
