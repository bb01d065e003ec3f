// The program of the pods in `cargo xtask e2e nodes`.
//
//	node-probe serve NAME   serves HTTP on port 8080, and an admission webhook for the DNS name NAME on port 8443
//	node-probe get URL      prints the response, using the pod's service account
package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

const account = "/var/run/secrets/kubernetes.io/serviceaccount/"

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "serve":
		serve(os.Args[2])
	case len(os.Args) == 3 && os.Args[1] == "get":
		get(os.Args[2])
	default:
		log.Fatal("usage: node-probe serve NAME | get URL")
	}
}

func get(url string) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(account + "ca.crt")))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	request := must(http.NewRequest("GET", url, nil))
	request.Header.Set("Authorization", "Bearer "+string(must(os.ReadFile(account+"token"))))
	response := must((&http.Client{Transport: transport, Timeout: 5 * time.Second}).Do(request))
	fmt.Println(response.Status)
	must(io.Copy(os.Stdout, response.Body))
}

func serve(name string) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	template.Subject.CommonName = name
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	bundle := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	fmt.Println("caBundle", base64.StdEncoding.EncodeToString(bundle))

	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "hello from", must(os.Hostname()))
	})
	http.HandleFunc("/redirect/{port}", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://127.0.0.1:"+r.PathValue("port"), http.StatusTemporaryRedirect)
	})
	http.HandleFunc("/deny", deny)
	config := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	webhook := must(tls.Listen("tcp", ":8443", config))
	go func() { log.Fatal(http.Serve(webhook, nil)) }()
	log.Fatal(http.ListenAndServe(":8080", nil))
}

func deny(w http.ResponseWriter, r *http.Request) {
	var review struct{ Request struct{ UID string } }
	if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, `{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
		"response": {"uid": %q, "allowed": false, "status": {"message": "denied by a pod"}}}`, review.Request.UID)
}
