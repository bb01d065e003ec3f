// Command fake-gcs-server serves the bucket "hanse" from the emulator of that name, at the address in its argument.
//
// Hanse uses the XML API, of which the emulator has downloads, lists and deletions. This program adds the uploads.
// Neither checks credentials.
package main

import (
	"crypto/rand"
	"encoding/xml"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"sync"

	"github.com/fsouza/fake-gcs-server/fakestorage"
)

const bucket = "hanse"

// minPartBytes is the size that GCS requires of every part but the last.
const minPartBytes = 5 << 20

type part struct {
	etag    string
	content []byte
}

// completion is the body of the request that completes a multipart upload.
type completion struct {
	Parts []struct {
		PartNumber int
		ETag       string
	} `xml:"Part"`
}

type uploads struct {
	emulator *fakestorage.Server
	mutex    sync.Mutex
	// pending has the parts of each multipart upload, by upload ID and part number.
	pending map[string]map[string]part
}

func (u *uploads) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	if r.Method != http.MethodPut && r.Method != http.MethodPost && !query.Has("uploadId") {
		u.emulator.HTTPHandler().ServeHTTP(w, r)
		return
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	u.mutex.Lock()
	defer u.mutex.Unlock()

	id := query.Get("uploadId")
	switch {
	case query.Has("uploads"):
		id = rand.Text()
		u.pending[id] = map[string]part{}
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%s</UploadId></InitiateMultipartUploadResult>", id)
	case id == "":
		w.Header().Set("ETag", u.store(r, body))
	case u.pending[id] == nil:
		http.Error(w, "<Error><Code>NoSuchUpload</Code></Error>", http.StatusNotFound)
	case r.Method == http.MethodPut:
		etag := strconv.Quote(rand.Text())
		u.pending[id][query.Get("partNumber")] = part{etag: etag, content: body}
		w.Header().Set("ETag", etag)
	case r.Method == http.MethodPost:
		u.complete(w, r, id, body)
	default:
		delete(u.pending, id)
		w.WriteHeader(http.StatusNoContent)
	}
}

func (u *uploads) complete(w http.ResponseWriter, r *http.Request, id string, body []byte) {
	var request completion
	if err := xml.Unmarshal(body, &request); err != nil {
		http.Error(w, "<Error><Code>MalformedXML</Code></Error>", http.StatusBadRequest)
		return
	}

	var content []byte
	for index, listed := range request.Parts {
		stored := u.pending[id][strconv.Itoa(listed.PartNumber)]
		isLast := index == len(request.Parts)-1
		if stored.etag != listed.ETag || (!isLast && len(stored.content) < minPartBytes) {
			http.Error(w, "<Error><Code>InvalidPart</Code></Error>", http.StatusBadRequest)
			return
		}
		content = append(content, stored.content...)
	}

	delete(u.pending, id)
	etag := u.store(r, content)
	fmt.Fprintf(w, "<CompleteMultipartUploadResult><ETag>%s</ETag></CompleteMultipartUploadResult>", etag)
}

// store creates the object that the request names, and returns its ETag.
func (u *uploads) store(r *http.Request, content []byte) string {
	etag := rand.Text()
	attributes := fakestorage.ObjectAttrs{BucketName: bucket, Name: r.PathValue("object"), Etag: etag}
	u.emulator.CreateObject(fakestorage.Object{ObjectAttrs: attributes, Content: content})
	return strconv.Quote(etag)
}

func main() {
	address := os.Args[1]
	emulator, err := fakestorage.NewServerWithOptions(fakestorage.Options{NoListener: true, PublicHost: address})
	if err != nil {
		log.Fatal(err)
	}
	emulator.CreateBucketWithOpts(fakestorage.CreateBucketOpts{Name: bucket})

	http.Handle("/"+bucket, emulator.HTTPHandler())
	http.Handle("/"+bucket+"/{object...}", &uploads{emulator: emulator, pending: map[string]map[string]part{}})
	log.Fatal(http.ListenAndServe(address, nil))
}
