//! `bindings.localstorage`: files in one folder. The calls here block.
//!
//! No name leaves the folder. A name may not have `..`, and each of its parts is opened relative to
//! the open folder before it, without following a symbolic link (`openat` with `O_NOFOLLOW`). So it
//! does not help to replace a folder by a link while a call runs. A file is written under another
//! name, synced, and then renamed: a reader sees the old content or the new one.
//!
//! The folder may be a parent of files that belong to a node, as `/tmp` is. These stay closed, and
//! no list shows them.
//!
//! Source: Dapr's reference page "Local Storage binding spec".

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_base::held::{HeldAnswer, HeldMemory};
use callboard_os::own_files::ClosedFiles;
use callboard_resources::FolderBinding;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, mkdirat, open, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;
use serde_json::json;
use uuid::Uuid;

use crate::call::{BindingAnswer, BindingFailure, BindingRequest, BindingResult};

/// The largest file that is read, in bytes.
const MOST_BYTES: u64 = 100 << 20;
/// How many files and folders a list may visit.
const MOST_LISTED: usize = 100_000;
/// How many parts a name may have.
const MOST_PARTS: usize = 32;
/// The names of files that are being written begin with this.
const UNFINISHED: &str = ".callboard-";

const FOLDER: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

/// Runs `create`, `get`, `list` or `delete`.
pub(crate) fn run(binding: &FolderBinding, request: &BindingRequest) -> BindingResult {
    let operation = request.operation.as_str();
    let name = match request.given("fileName") {
        None if operation == "create" => Uuid::new_v4().to_string(),
        given => given.unwrap_or_default().to_owned(),
    };
    let parts = parts_of(&name)?;
    let root = &BindingRoot::open(binding).map_err(|error| failure("rootPath", &error))?;
    let done = match (operation, parts.split_last()) {
        ("list", _) => list(root, &parts).map(|found| BindingAnswer::of(json!(found).to_string())),
        (_, None) => return Err(BindingFailure::refused("fileName is missing")),
        ("create", Some((file, folders))) => create(root, folders, file, &content(request))
            .map(|()| BindingAnswer::of(json!({"fileName": parts.join("/")}).to_string())),
        ("get", Some((file, folders))) => read(root, folders, file).map(BindingAnswer::of),
        ("delete", Some((file, folders))) => {
            delete(root, folders, file).map(|()| BindingAnswer::default())
        }
        (other, Some(_)) => {
            return Err(BindingFailure::refused(format!(
                "unsupported operation {other}"
            )));
        }
    };
    done.map_err(|error| failure(&name, &error))
}

fn failure(name: &str, error: &io::Error) -> BindingFailure {
    let wrong_names = [Errno::LOOP, Errno::NOTDIR, Errno::ISDIR, Errno::NAMETOOLONG];
    let is_wrong_name =
        Errno::from_io_error(error).is_some_and(|errno| wrong_names.contains(&errno));
    if error.kind() == ErrorKind::NotFound {
        BindingFailure::refused(format!("file not found: {name}"))
    } else if is_wrong_name
        || matches!(
            error.kind(),
            ErrorKind::InvalidInput | ErrorKind::PermissionDenied
        )
    {
        BindingFailure::refused(format!("{name}: {error}"))
    } else {
        BindingFailure::unanswered(format!("{name}: {error}"))
    }
}

/// The parts of a name. As in Dapr, a name with a slash in front begins at the binding's folder,
/// too.
fn parts_of(name: &str) -> Result<Vec<&str>, BindingFailure> {
    let parts: Vec<_> = name
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .take(MOST_PARTS + 1)
        .collect();
    if parts.contains(&"..") {
        return Err(BindingFailure::refused("fileName may not contain .."));
    }
    if parts.len() > MOST_PARTS || parts.iter().any(|part| part.starts_with(UNFINISHED)) {
        let why =
            format!("fileName may have {MOST_PARTS} parts, and none may begin with {UNFINISHED}");
        return Err(BindingFailure::refused(why));
    }
    Ok(parts)
}

/// As in Dapr, data that is valid base64 is decoded. Line breaks in it do not count.
fn content(request: &BindingRequest) -> Bytes {
    let data = request.unquoted();
    let letters: Vec<u8> = data
        .iter()
        .copied()
        .filter(|byte| !matches!(byte, b'\r' | b'\n'))
        .collect();
    STANDARD
        .decode(letters)
        .ok()
        .filter(|decoded| !decoded.is_empty())
        .map_or(data, Bytes::from)
}

/// Opens a folder in `parent`.
fn enter(parent: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    Ok(openat(
        parent,
        name,
        FOLDER | OFlags::NOFOLLOW,
        Mode::empty(),
    )?)
}

/// The folder of a binding, open for one call.
struct BindingRoot {
    folder: OwnedFd,
    /// Its absolute path as the Component names it, for answers.
    named: PathBuf,
    /// Its path without links.
    real: PathBuf,
    closed: ClosedFiles,
}

impl BindingRoot {
    /// The path of the root may have links. They can change, so each call checks where it leads.
    fn open(binding: &FolderBinding) -> io::Result<Self> {
        let closed = binding.own_files.closed_to_bindings();
        let named = std::path::absolute(&binding.root)?;
        if !named.is_dir() {
            // With `..` in the path, folders may also be made beside the root.
            named.ancestors().try_for_each(|made| closed.check(made))?;
            std::fs::create_dir_all(&named)?;
        }
        let folder = open(&named, FOLDER, Mode::empty())?;
        Ok(Self {
            real: closed.check_open(&folder)?,
            folder,
            named,
            closed,
        })
    }

    /// Opens a folder below the root.
    fn folder(&self, folders: &[&str]) -> io::Result<OwnedFd> {
        folders
            .iter()
            .try_fold(self.folder.try_clone()?, |parent, name| {
                enter(&parent, name)
            })
    }

    fn path_of(&self, folders: &[&str], name: &str) -> PathBuf {
        self.real.join(PathBuf::from_iter(folders)).join(name)
    }
}

fn create(root: &BindingRoot, folders: &[&str], name: &str, content: &[u8]) -> io::Result<()> {
    root.closed.check_change(&root.path_of(folders, name))?;
    let mut parent = root.folder(&[])?;
    for next in folders {
        match mkdirat(&parent, *next, Mode::from_raw_mode(0o777)) {
            Ok(()) => rustix::fs::fsync(&parent)?,
            Err(errno) if errno == Errno::EXIST => {}
            Err(errno) => return Err(errno.into()),
        }
        parent = enter(&parent, next)?;
    }
    let unfinished = format!("{UNFINISHED}{}", Uuid::new_v4());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | NO_LINK;
    let mut file = File::from(openat(
        &parent,
        unfinished.as_str(),
        flags,
        Mode::from_raw_mode(0o666),
    )?);
    let written = file.write_all(content).and_then(|()| file.sync_all());
    let renamed = written.and_then(|()| {
        renameat(&parent, unfinished.as_str(), &parent, name).map_err(io::Error::from)
    });
    if renamed.is_err() {
        // The first error is the one to report.
        let _ = unlinkat(&parent, unfinished.as_str(), AtFlags::empty());
    }
    renamed?;
    Ok(rustix::fs::fsync(&parent)?)
}

fn read(root: &BindingRoot, folders: &[&str], name: &str) -> io::Result<Bytes> {
    root.closed.check(&root.path_of(folders, name))?;
    // Without `NONBLOCK`, a named pipe would hold the thread for ever.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | NO_LINK;
    let file = File::from(openat(root.folder(folders)?, name, flags, Mode::empty())?);
    let facts = file.metadata()?;
    if !facts.is_file() || facts.len() > MOST_BYTES {
        let why = format!("it is not a plain file, or it has more than {MOST_BYTES} bytes");
        return Err(io::Error::new(ErrorKind::InvalidInput, why));
    }
    let memory = HeldMemory::of_body(facts.len()).map_err(io::Error::other)?;
    let mut content = Vec::with_capacity(facts.len() as usize);
    file.take(facts.len()).read_to_end(&mut content)?;
    Ok(HeldAnswer::hold(content.into(), Some(memory)))
}

fn delete(root: &BindingRoot, folders: &[&str], name: &str) -> io::Result<()> {
    root.closed.check_change(&root.path_of(folders, name))?;
    let parent = root.folder(folders)?;
    unlinkat(&parent, name, AtFlags::empty())?;
    Ok(rustix::fs::fsync(&parent)?)
}

/// The absolute paths of all files below a folder, as Dapr answers, in alphabetical order.
fn list(root: &BindingRoot, folders: &[&str]) -> io::Result<Vec<String>> {
    let path = PathBuf::from_iter(folders);
    root.closed.check(&root.real.join(&path))?;
    let mut found = Vec::new();
    walk(root, &root.folder(folders)?, &path, &mut 0, &mut found)?;
    found.sort();
    Ok(found)
}

/// `path`: that of the folder below the root. Closed files, and those with more parts than a name
/// may have, are left out.
fn walk(
    root: &BindingRoot,
    folder: &OwnedFd,
    path: &Path,
    visited: &mut usize,
    found: &mut Vec<String>,
) -> io::Result<()> {
    let depth = path.components().count();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().to_str() else {
            continue;
        };
        if depth == MOST_PARTS || matches!(name, "." | "..") || name.starts_with(UNFINISHED) {
            continue;
        }
        *visited += 1;
        if *visited > MOST_LISTED {
            let why = format!("it has more than {MOST_LISTED} files and folders");
            return Err(io::Error::new(ErrorKind::InvalidInput, why));
        }
        let kind = match statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(facts) => FileType::from_raw_mode(facts.st_mode),
            // Another call has just deleted it.
            Err(errno) if errno == Errno::NOENT => continue,
            Err(errno) => return Err(errno.into()),
        };
        let path = path.join(name);
        if root.closed.contains(&root.real.join(&path)) {
            continue;
        }
        if kind == FileType::Directory {
            walk(root, &enter(folder, name)?, &path, visited, found)?;
        } else if kind == FileType::RegularFile {
            found.push(root.named.join(path).display().to_string());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use callboard_os::own_files::{IS_OWN, OwnFiles};

    use super::*;

    fn call(
        root: &Path,
        operation: &str,
        name: &str,
        data: &'static str,
    ) -> Result<String, String> {
        call_at(
            &FolderBinding {
                root: root.to_owned(),
                own_files: OwnFiles::default(),
            },
            operation,
            name,
            data,
        )
    }

    fn call_at(
        binding: &FolderBinding,
        operation: &str,
        name: &str,
        data: &'static str,
    ) -> Result<String, String> {
        let (operation, metadata) = (
            operation.to_owned(),
            [("fileName".to_owned(), name.to_owned())].into(),
        );
        let request = BindingRequest {
            operation,
            data: data.into(),
            metadata,
            ..BindingRequest::default()
        };
        let answer = run(binding, &request).map_err(|failure| failure.to_string())?;
        Ok(String::from_utf8(answer.data.unwrap_or_default().to_vec()).unwrap())
    }

    #[test]
    fn files_are_created_read_listed_and_deleted() {
        let home = tempfile::tempdir().unwrap();
        let root = &home.path().join("new");
        assert_eq!(call(root, "list", "", "").unwrap(), "[]");
        for (data, content) in [
            (r#""a \"text\"""#, r#"a "text""#),
            (r#""c2V2\nZW4=""#, "seven"),
            ("[1]", "[1]"),
        ] {
            assert_eq!(
                call(root, "create", "/a/./b", data).unwrap(),
                r#"{"fileName":"a/b"}"#
            );
            assert_eq!(call(root, "get", "a/b", "").unwrap(), content);
        }
        assert!(
            call(root, "create", "a", "!").is_err(),
            "a folder is not replaced"
        );
        assert_eq!(
            std::fs::read_dir(root).unwrap().count(),
            1,
            "a failed call leaves no file"
        );
        assert_eq!(
            call(root, "list", "", "").unwrap(),
            json!([root.join("a/b")]).to_string()
        );
        assert_eq!(call(root, "delete", "a/b", "").unwrap(), "");
        assert_eq!(
            call(root, "get", "a/b", "").unwrap_err(),
            "file not found: a/b"
        );
        let named: serde_json::Value =
            serde_json::from_str(&call(root, "create", "", "!").unwrap()).unwrap();
        assert_eq!(
            call(root, "get", named["fileName"].as_str().unwrap(), "").unwrap(),
            "!"
        );
    }

    #[test]
    fn the_files_of_the_node_stay_closed_below_the_folder() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        for name in [
            "data/token",
            "keys-1/key",
            "resources/a.yaml",
            "resources/free",
            "config",
        ] {
            call(home.path(), "create", name, "!").unwrap();
        }
        symlink(at("keys-1"), at("keys")).unwrap();
        let own_files = OwnFiles {
            secrets: vec![at("data"), at("keys/key")],
            settings: vec![at("config")],
            resource_folders: vec![at("resources")],
        };
        let above = FolderBinding {
            root: home.path().to_owned(),
            own_files,
        };
        let is_closed = |binding: &FolderBinding, operation: &str, name: &str| {
            call_at(binding, operation, name, "!").is_err_and(|why| why.ends_with(IS_OWN))
        };
        for name in [
            "data",
            "data/token",
            "data/a/b",
            "keys-1/key",
            "resources/a.yaml",
            "resources/b.YML",
            "config",
        ] {
            for operation in ["get", "list", "create", "delete"] {
                assert!(is_closed(&above, operation, name), "{operation} {name}");
            }
        }
        assert!(
            is_closed(&above, "delete", "keys"),
            "the node finds its key by this link"
        );
        assert_eq!(
            call_at(&above, "list", "", "").unwrap(),
            json!([at("resources/free")]).to_string()
        );
        call_at(&above, "create", "resources/below/a.yaml", "!").unwrap();

        symlink(at("data"), at("link")).unwrap();
        for root in ["link", "link/a", "data/a/../../free"] {
            let binding = FolderBinding {
                root: at(root),
                own_files: above.own_files.clone(),
            };
            assert!(is_closed(&binding, "get", "token"), "{root}");
        }
        assert!(!at("data/a").exists());
    }

    #[test]
    fn no_name_leaves_the_folder() {
        let home = tempfile::tempdir().unwrap();
        let (root, secret) = (&home.path().join("root"), home.path().join("secret"));
        std::fs::create_dir_all(root.join("a")).unwrap();
        std::fs::write(&secret, "hush").unwrap();
        symlink(home.path(), root.join("up")).unwrap();
        symlink(&secret, root.join("link")).unwrap();
        assert_eq!(call(root, "list", "", "").unwrap(), "[]");
        for name in ["../secret", "a/../../secret", "up/secret", "..", "up/"] {
            assert!(
                call(root, "get", name, "").is_err() && call(root, "list", name, "").is_err(),
                "{name}"
            );
        }
        for name in ["../secret", "a/../../secret", "up/secret", "up/new"] {
            assert!(
                call(root, "create", name, "!").is_err() && call(root, "delete", name, "").is_err(),
                "{name}"
            );
        }
        for name in ["link", secret.to_str().unwrap()] {
            assert!(call(root, "get", name, "").is_err(), "{name}");
            call(root, "create", name, "!").unwrap();
        }
        assert_eq!(std::fs::read_to_string(secret).unwrap(), "hush");
        assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 2);
    }
}
