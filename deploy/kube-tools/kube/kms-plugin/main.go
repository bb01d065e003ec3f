// A KMS v2 plugin for tests, served by Kubernetes' library for plugins. Its
// keys are derived from their IDs, so it protects nothing.
//
// Usage: kms-plugin SOCKET DIRECTORY
//
// A test controls it through files in the directory, which are read at each
// call:
//
//   - "current" has the ID of the key that encrypts.
//   - If "deny-ID" exists, the key with that ID does not decrypt.
package main

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"time"

	"k8s.io/kms/pkg/service"
)

// The nonce is an annotation, so a client that loses annotations cannot decrypt.
const nonceAnnotation = "nonce.test.hanse.dev"

type plugin struct{ dir string }

func (p plugin) currentKeyID() (string, error) {
	id, err := os.ReadFile(filepath.Join(p.dir, "current"))
	return string(id), err
}

func newCipher(keyID string) (cipher.AEAD, error) {
	key := sha256.Sum256([]byte(keyID))
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

func (p plugin) Status(context.Context) (*service.StatusResponse, error) {
	keyID, err := p.currentKeyID()
	if err != nil {
		return &service.StatusResponse{Version: "v2", Healthz: "no current key"}, nil
	}
	return &service.StatusResponse{Version: "v2", Healthz: "ok", KeyID: keyID}, nil
}

func (p plugin) Encrypt(_ context.Context, _ string, plaintext []byte) (*service.EncryptResponse, error) {
	keyID, err := p.currentKeyID()
	if err != nil {
		return nil, err
	}
	aead, err := newCipher(keyID)
	if err != nil {
		return nil, err
	}

	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce)
	return &service.EncryptResponse{
		Ciphertext:  aead.Seal(nil, nonce, plaintext, nil),
		KeyID:       keyID,
		Annotations: map[string][]byte{nonceAnnotation: nonce},
	}, nil
}

func (p plugin) Decrypt(_ context.Context, _ string, request *service.DecryptRequest) ([]byte, error) {
	if _, err := os.Stat(filepath.Join(p.dir, "deny-"+request.KeyID)); err == nil {
		return nil, fmt.Errorf("access to %s is denied", request.KeyID)
	}
	aead, err := newCipher(request.KeyID)
	if err != nil {
		return nil, err
	}

	nonce := request.Annotations[nonceAnnotation]
	if len(nonce) != aead.NonceSize() {
		return nil, errors.New("the annotation with the nonce is missing")
	}
	return aead.Open(nil, nonce, request.Ciphertext, nil)
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: kms-plugin SOCKET DIRECTORY")
	}
	socket := os.Args[1]

	// A plugin that was killed leaves its socket behind.
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Fatal(err)
	}
	log.Fatal(service.NewGRPCService(socket, 10*time.Second, plugin{dir: os.Args[2]}).ListenAndServe())
}
