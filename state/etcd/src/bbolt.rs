//! Writer for bbolt, the database format of etcd. Exported snapshots can be opened with etcd's tools and used to start
//! an etcd.
//!
//! The file is written once, sequentially, with only one page per tree level in memory. It consists of fixed-size
//! pages: two meta pages, a freelist, and B+ trees whose branch pages store the first key of each child. Integers are
//! little-endian. See `internal/common` in <https://github.com/etcd-io/bbolt>.

use std::io::{self, Seek, SeekFrom, Write};

/// Page size in bytes.
pub const PAGE_SIZE: usize = 4096;
const PAGE_HEADER_SIZE: usize = 16;
const ELEMENT_SIZE: usize = 16;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
const FREELIST_PAGE: u16 = 0x10;
/// Flag that marks an element whose value is a bucket.
const BUCKET_FLAG: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;

struct Element {
    key: Vec<u8>,
    /// Only set in leaf pages.
    value: Vec<u8>,
    flags: u32,
    /// Page ID of the child. Only set in branch pages.
    child: u64,
}

impl Element {
    fn bytes(&self) -> usize {
        ELEMENT_SIZE + self.key.len() + self.value.len()
    }
}

/// A page that is being filled.
#[derive(Default)]
struct PageBuilder {
    elements: Vec<Element>,
    bytes: usize,
}

impl PageBuilder {
    fn fits(&self, element: &Element) -> bool {
        self.elements.is_empty() || PAGE_HEADER_SIZE + self.bytes + element.bytes() <= PAGE_SIZE
    }

    fn add(&mut self, element: Element) {
        self.bytes += element.bytes();
        self.elements.push(element);
    }
}

/// Writes a bbolt file, page by page.
pub struct BoltWriter<W> {
    out: W,
    pages: u64,
    buckets: Vec<(Vec<u8>, u64)>,
}

/// The B+ tree of a bucket that is being written.
pub struct Tree {
    leaf: PageBuilder,
    /// The current branch page of each level, from the lowest level up.
    levels: Vec<PageBuilder>,
    last: Option<Vec<u8>>,
}

fn too_large(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("{what} is too large for a bbolt page"),
    )
}

fn to_u32(number: usize) -> io::Result<u32> {
    u32::try_from(number).map_err(|_| too_large("a key or value"))
}

impl<W: Write + Seek> BoltWriter<W> {
    /// Starts a file. `out` must be empty.
    ///
    /// # Errors
    ///
    /// Returns an error if writing fails.
    pub fn new(mut out: W) -> io::Result<Self> {
        // Reserve space for the meta pages, which are written last.
        out.write_all(&[0; 2 * PAGE_SIZE])?;
        Ok(Self {
            out,
            pages: 2,
            buckets: Vec::new(),
        })
    }

    /// Writes a page, with overflow pages if needed, and returns its ID.
    fn write_page(&mut self, flags: u16, elements: &[Element]) -> io::Result<u64> {
        let content: usize = elements.iter().map(Element::bytes).sum();
        let pages = (PAGE_HEADER_SIZE + content).div_ceil(PAGE_SIZE);

        let mut page = Vec::with_capacity(pages * PAGE_SIZE);
        page.extend_from_slice(&self.pages.to_le_bytes());
        page.extend_from_slice(&flags.to_le_bytes());
        let count = u16::try_from(elements.len()).map_err(|_| too_large("a page"))?;
        page.extend_from_slice(&count.to_le_bytes());
        page.extend_from_slice(&to_u32(pages - 1)?.to_le_bytes());

        // An element stores the offset of its data relative to its own position.
        let mut data = elements.len() * ELEMENT_SIZE;
        for (at, element) in elements.iter().enumerate() {
            let position = to_u32(data - at * ELEMENT_SIZE)?.to_le_bytes();
            let key = to_u32(element.key.len())?.to_le_bytes();
            if flags == LEAF_PAGE {
                page.extend_from_slice(&element.flags.to_le_bytes());
                page.extend_from_slice(&position);
                page.extend_from_slice(&key);
                page.extend_from_slice(&to_u32(element.value.len())?.to_le_bytes());
            } else {
                page.extend_from_slice(&position);
                page.extend_from_slice(&key);
                page.extend_from_slice(&element.child.to_le_bytes());
            }
            data += element.key.len() + element.value.len();
        }

        for element in elements {
            page.extend_from_slice(&element.key);
            page.extend_from_slice(&element.value);
        }
        page.resize(pages * PAGE_SIZE, 0);

        self.out.write_all(&page)?;
        let id = self.pages;
        self.pages += pages as u64;
        Ok(id)
    }

    /// Starts the tree of a new bucket.
    pub fn start_bucket(&self) -> Tree {
        Tree {
            leaf: PageBuilder::default(),
            levels: Vec::new(),
            last: None,
        }
    }

    /// Finishes `tree` and adds it as the bucket `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if writing fails or an element is too large for a page.
    pub fn finish_bucket(&mut self, name: &str, tree: Tree) -> io::Result<()> {
        let root = tree.finish(self)?;
        self.buckets.push((name.as_bytes().to_vec(), root));
        Ok(())
    }

    /// Finishes the file. Returns the writer, positioned at the end, and the file's length.
    ///
    /// # Errors
    ///
    /// Returns an error if writing fails or two buckets have the same name.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort();
        let mut top = self.start_bucket();
        for (name, root) in buckets {
            // Bucket header: root page ID and sequence number.
            let head = [root.to_le_bytes(), 0u64.to_le_bytes()].concat();
            top.add(&mut self, &name, head, BUCKET_FLAG)?;
        }
        let root = top.finish(&mut self)?;

        let free_list = self.write_page(FREELIST_PAGE, &[])?;
        let end = self.pages;

        // Pages 0 and 1 are the two meta pages. The ID of each is also its transaction ID.
        self.out.seek(SeekFrom::Start(0))?;
        for txid in 0..2u64 {
            let mut page = Vec::with_capacity(PAGE_SIZE);
            page.extend_from_slice(&txid.to_le_bytes());
            page.extend_from_slice(&META_PAGE.to_le_bytes());
            page.resize(PAGE_HEADER_SIZE, 0);

            for number in [MAGIC, FORMAT_VERSION, to_u32(PAGE_SIZE)?, 0] {
                page.extend_from_slice(&number.to_le_bytes());
            }
            for number in [root, 0, free_list, end, txid] {
                page.extend_from_slice(&number.to_le_bytes());
            }

            let sum = fnv1a(&page[PAGE_HEADER_SIZE..]);
            page.extend_from_slice(&sum.to_le_bytes());
            page.resize(PAGE_SIZE, 0);
            self.out.write_all(&page)?;
        }

        self.out.seek(SeekFrom::End(0))?;
        Ok((self.out, end * PAGE_SIZE as u64))
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

impl Tree {
    /// Appends a key and its value.
    ///
    /// # Errors
    ///
    /// Returns an error if `key` is not greater than the previous key, the element is too large, or writing fails.
    pub fn push<W: Write + Seek>(&mut self, out: &mut BoltWriter<W>, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        self.add(out, key, value, 0)
    }

    fn add<W: Write + Seek>(
        &mut self,
        out: &mut BoltWriter<W>,
        key: &[u8],
        value: Vec<u8>,
        flags: u32,
    ) -> io::Result<()> {
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "bucket keys must be in ascending order",
            ));
        }
        self.last = Some(key.to_vec());

        let element = Element {
            key: key.to_vec(),
            value,
            flags,
            child: 0,
        };

        if !self.leaf.fits(&element) {
            let full = std::mem::take(&mut self.leaf);
            self.flush(out, 0, LEAF_PAGE, &full)?;
        }
        self.leaf.add(element);
        Ok(())
    }

    /// Writes a full page and adds it to the branch page at `level`.
    fn flush<W: Write + Seek>(
        &mut self,
        out: &mut BoltWriter<W>,
        level: usize,
        flags: u16,
        full: &PageBuilder,
    ) -> io::Result<()> {
        let child = out.write_page(flags, &full.elements)?;
        let key = full.elements.first().map(|first| first.key.clone()).unwrap_or_default();

        if self.levels.len() == level {
            self.levels.push(PageBuilder::default());
        }
        let element = Element {
            key,
            value: Vec::new(),
            flags: 0,
            child,
        };

        if !self.levels[level].fits(&element) {
            let full = std::mem::take(&mut self.levels[level]);
            self.flush(out, level + 1, BRANCH_PAGE, &full)?;
        }
        self.levels[level].add(element);
        Ok(())
    }

    /// Writes the remaining pages and returns the ID of the root page.
    fn finish<W: Write + Seek>(mut self, out: &mut BoltWriter<W>) -> io::Result<u64> {
        let leaf = std::mem::take(&mut self.leaf);
        if self.levels.is_empty() {
            return out.write_page(LEAF_PAGE, &leaf.elements);
        }
        self.flush(out, 0, LEAF_PAGE, &leaf)?;
        let mut level = 0;
        loop {
            let filled = std::mem::take(&mut self.levels[level]);
            if level + 1 == self.levels.len() {
                return out.write_page(BRANCH_PAGE, &filled.elements);
            }
            self.flush(out, level + 1, BRANCH_PAGE, &filled)?;
            level += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    fn read_uint(page: &[u8], at: usize, bytes: usize) -> u64 {
        let mut out = [0; 8];
        out[..bytes].copy_from_slice(&page[at..at + bytes]);
        u64::from_le_bytes(out)
    }

    /// Collects all keys and values below a page in order, and returns the depth. Shares no code with the writer.
    fn read(file: &[u8], page: u64, out: &mut Vec<(Vec<u8>, Vec<u8>)>) -> usize {
        let start = usize::try_from(page).unwrap() * PAGE_SIZE;
        assert_eq!(read_uint(file, start, 8), page);
        let flags = read_uint(file, start + 8, 2);
        let count = read_uint(file, start + 10, 2);
        let mut depth = 1;
        for n in 0..usize::try_from(count).unwrap() {
            let at = start + PAGE_HEADER_SIZE + n * ELEMENT_SIZE;
            let field = |offset, bytes| usize::try_from(read_uint(file, at + offset, bytes)).unwrap();
            if flags == u64::from(LEAF_PAGE) {
                let key = at + field(4, 4);
                let value = field(8, 4);
                let end = key + value + field(12, 4);
                out.push((file[key..key + value].to_vec(), file[key + value..end].to_vec()));
            } else {
                assert_eq!(flags, u64::from(BRANCH_PAGE));
                let key = at + field(0, 4);
                let len = field(4, 4);
                let first = out.len();
                depth = depth.max(1 + read(file, read_uint(file, at + 8, 8), out));
                assert_eq!(
                    out[first].0,
                    file[key..key + len],
                    "a branch has the first key of each child"
                );
            }
        }
        depth
    }

    fn write_file(items: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
        let mut writer = BoltWriter::new(Cursor::new(Vec::new())).unwrap();
        let mut tree = writer.start_bucket();
        for (key, value) in items {
            tree.push(&mut writer, key, value.clone()).unwrap();
        }
        writer.finish_bucket("things", tree).unwrap();
        let empty = writer.start_bucket();
        writer.finish_bucket("a", empty).unwrap();
        let (out, length) = writer.finish().unwrap();
        let file = out.into_inner();
        assert_eq!(file.len() as u64, length);
        file
    }

    #[test]
    fn round_trips_at_any_size() {
        for (count, min_depth) in [(0, 1), (1, 1), (50, 1), (5_000, 2), (60_000, 3)] {
            let item = |n: usize| {
                let size = if n.is_multiple_of(997) { 3 * PAGE_SIZE } else { n % 60 };
                (format!("key-{n:08}").into_bytes(), vec![b'v'; size])
            };
            let items: Vec<_> = (0..count).map(item).collect();
            let file = write_file(&items);
            for meta in 0..2 {
                let at = meta * PAGE_SIZE + PAGE_HEADER_SIZE;
                assert_eq!(read_uint(&file, at, 4), u64::from(MAGIC));
                assert_eq!(read_uint(&file, at + 56, 8), fnv1a(&file[at..at + 56]));
                assert_eq!(read_uint(&file, at + 40, 8), (file.len() / PAGE_SIZE) as u64);
            }
            let mut buckets = Vec::new();
            read(
                &file,
                read_uint(&file, PAGE_SIZE + PAGE_HEADER_SIZE + 16, 8),
                &mut buckets,
            );
            let names: Vec<_> = buckets.iter().map(|(name, _)| name.as_slice()).collect();
            assert_eq!(names, [b"a".as_slice(), b"things"]);
            let mut found = Vec::new();
            let depth = read(&file, read_uint(&buckets[1].1, 0, 8), &mut found);
            assert_eq!(found, items);
            assert!(depth >= min_depth, "{count} items in {depth} levels");
        }
    }

    #[test]
    fn out_of_order_keys_are_rejected() {
        let mut writer = BoltWriter::new(Cursor::new(Vec::new())).unwrap();
        let mut tree = writer.start_bucket();
        tree.push(&mut writer, b"b", Vec::new()).unwrap();
        assert!(tree.push(&mut writer, b"b", Vec::new()).is_err());
        assert!(tree.push(&mut writer, b"a", Vec::new()).is_err());
    }
}
