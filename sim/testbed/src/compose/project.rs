//! Reads Compose files into one tree: interpolation, `extends`, the merging of several files, and `include`.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::node::{Error, File, Map, Node, Position, Value};
use super::variables::{Context, PROJECT_NAME, Values};
use super::yaml;
use crate::description::test_file;

/// The most files, and the longest chain of `extends` or `include`.
const FILES_MAX: usize = 1_000;
const CHAIN_MAX: usize = 16;
/// The top-level keys that define things by name.
const RESOURCES: [&str; 5] = ["services", "volumes", "networks", "configs", "secrets"];

pub(super) struct Loader {
    /// The directory of the test.
    root: PathBuf,
    pub context: Context,
    /// The real files that have been read.
    pub files: Vec<PathBuf>,
}

impl Loader {
    pub fn new(root: &Path, environment: Values) -> Self {
        Self { root: root.into(), context: Context { environment, ..Context::default() }, files: Vec::new() }
    }

    /// The real path of one that begins in the directory of the test.
    pub fn real(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    /// Reads the real file at `path`, whose own relative paths begin in `directory`. `origin` is the value that names it.
    fn read(
        &mut self,
        path: &Path,
        directory: &Path,
        origin: Option<&Position>,
    ) -> Result<(String, Rc<File>), Error> {
        let name = path.display().to_string();
        let error = |message: String| Error { at: origin.cloned(), message: format!("{name}: {message}") };
        self.files.push(path.into());
        if self.files.len() > FILES_MAX {
            return Err(error(format!("the test reads more than {FILES_MAX} files; use fewer")));
        }
        let text = test_file::read(path).map_err(|cause| error(cause.to_string()))?;
        let file = Rc::new(File { name, directory: directory.into(), number: self.files.len() });
        self.context.budget.spend(0, text.len(), &Position::start(&file))?;
        Ok((text, file))
    }

    /// The variables in `paths` or else in the directory's `.env`, which `outer` overrides.
    pub fn variables(&mut self, directory: &Path, paths: &[Node], outer: &Values) -> Result<Values, Error> {
        let (mut values, default) = (Values::new(), self.real(&directory.join(".env")));
        if paths.is_empty() && default.is_file() {
            let (text, file) = self.read(&default, directory, None)?;
            self.context.read_variables((&text, &file), false, outer, &mut values)?;
        }
        for path in paths {
            let (text, file) =
                self.read(&self.real(&path.at.path(path.text()?)), directory, Some(&path.at))?;
            self.context.read_variables((&text, &file), false, outer, &mut values)?;
        }
        values.extend(outer.clone());
        Ok(values)
    }

    /// Reads and merges real files. In the result, each service's `environment` is complete.
    pub fn project(
        &mut self,
        paths: &[(PathBuf, Option<&Position>)],
        directory: &Path,
        scope: &Values,
        depth: usize,
    ) -> Result<Node, Error> {
        let mut top = Position::start(&Rc::default()).node(Value::Null);
        for (path, origin) in paths {
            for mut document in self.documents(path, directory, *origin, scope, depth == 0)? {
                let mut extended = Map::new();
                for (name, service) in document.section("services")? {
                    extended.insert(name.into(), self.extended(&document, service, scope, 0)?);
                }
                if let Some(services) = document.get_mut("services") {
                    services.value = Value::Map(extended);
                }
                top.merge(document, true);
            }
        }
        top.prune();
        for service in top.get_mut("services").map(Node::children_mut).unwrap_or_default() {
            self.complete_environment(service, scope)?;
        }
        for kind in ["configs", "secrets"] {
            for definition in top.get_mut(kind).map(Node::children_mut).unwrap_or_default() {
                let Some(name) = definition.map_mut()?.remove("environment") else { continue };
                let value = self.context.lookup(name.text()?, &[scope], &name.at)?;
                let message = "this variable is not set; set it in the environment or in .env";
                let content = name.at.text(value.ok_or_else(|| name.at.error(message))?);
                definition.map_mut()?.insert("content".into(), content);
            }
        }
        if let Some(includes) = top.map_mut()?.remove("include") {
            includes.list()?.iter().try_for_each(|include| self.include(&mut top, include, scope, depth))?;
        }
        Ok(top)
    }

    fn documents(
        &mut self,
        path: &Path,
        directory: &Path,
        origin: Option<&Position>,
        scope: &Values,
        names_project: bool,
    ) -> Result<Vec<Node>, Error> {
        let (text, file) = self.read(path, directory, origin)?;
        let mut documents = yaml::parse(&text, &file, &mut self.context.budget)?;
        if documents.is_empty() {
            documents.push(Position::start(&file).node(Value::Null));
        }
        for document in &mut documents {
            document.map_mut()?;
            if let Some(mut name) = document.get("name").filter(|_| names_project).cloned() {
                self.context.interpolate(&mut name, scope)?;
                self.context.defaults.insert(PROJECT_NAME.into(), name.text()?.into());
            }
            self.context.interpolate(document, scope)?;
            document
                .get_mut("services")
                .map(Node::children_mut)
                .into_iter()
                .flatten()
                .try_for_each(normalize)?;
        }
        Ok(documents)
    }

    /// A service of `document`, merged over the one that it extends.
    fn extended(
        &mut self,
        document: &Node,
        service: &Node,
        scope: &Values,
        depth: usize,
    ) -> Result<Node, Error> {
        self.context.budget.spend_copy(service, 0, &service.at)?;
        let mut service = service.clone();
        let Some(extends) = service.get("extends").cloned() else { return Ok(service) };
        service.map_mut()?.remove("extends");
        if depth >= CHAIN_MAX {
            let message = format!("`extends` forms a cycle, or a chain of more than {CHAIN_MAX}; remove one");
            return Err(extends.at.error(message));
        }
        let name = if extends.text().is_ok() { &extends } else { extends.require("service")? };
        let others = match extends.get("file") {
            Some(file) => {
                let path = file.at.path(file.text()?);
                self.documents(&self.real(&path), parent(&path), Some(&file.at), scope, false)?
            }
            None => Vec::new(),
        };
        let (document, wanted) = (others.first().unwrap_or(document), name.text()?);
        let Some(base) = document.get("services").and_then(|all| all.get(wanted)) else {
            let file = &document.at.file.name;
            return Err(name
                .at
                .error(format!("{file} has no service `{wanted}` to extend; name one that it has")));
        };
        let mut base = self.extended(document, base, scope, depth + 1)?;
        (base.at, base.replaces) = (service.at.clone(), std::mem::take(&mut service.replaces));
        base.merge(service, true);
        Ok(base)
    }

    /// Applies `env_file`, and looks up the variables that have only a name.
    fn complete_environment(&mut self, service: &mut Node, scope: &Values) -> Result<(), Error> {
        let mut values = Values::new();
        for entry in service.map_mut()?.remove("env_file").iter().flat_map(Node::items) {
            let path = if entry.text().is_ok() { entry } else { entry.require("path")? };
            let path = path.at.path(path.text()?);
            if entry.get("required").map(Node::flag).transpose()? == Some(false) && !self.real(&path).exists()
            {
                continue;
            }
            let is_raw = match entry.get("format") {
                Some(format) if format.text()? != "raw" => return Err(format.expected("the format `raw`")),
                format => format.is_some(),
            };
            let (text, file) = self.read(&self.real(&path), parent(&path), Some(&entry.at))?;
            self.context.read_variables((&text, &file), is_raw, scope, &mut values)?;
        }
        self.context.used.extend(values.clone());
        let mut environment: Map =
            values.into_iter().map(|(name, value)| (name, service.at.text(value))).collect();
        for (name, node) in service.section("environment")? {
            let value = match node.is_null() {
                true => self.context.lookup(name, &[scope], &node.at)?,
                false => Some(node.text()?.to_owned()),
            };
            environment.remove(name);
            environment.extend(value.map(|value| (name.to_owned(), node.at.text(value))));
        }
        let environment = service.get("environment").unwrap_or(service).at.map(environment);
        service.map_mut()?.insert("environment".into(), environment);
        Ok(())
    }

    fn include(&mut self, top: &mut Node, include: &Node, scope: &Values, depth: usize) -> Result<(), Error> {
        if depth >= CHAIN_MAX {
            let message = format!("`include` forms a cycle, or a chain of more than {CHAIN_MAX}; remove one");
            return Err(include.at.error(message));
        }
        let paths = if include.text().is_ok() { include } else { include.require("path")? };
        let paths = paths.items().iter().map(|path| Ok((path.at.path(path.text()?), Some(&path.at))));
        let paths: Vec<_> = paths.collect::<Result<_, Error>>()?;
        let directory = match (include.get("project_directory"), paths.first()) {
            (_, None) => return Err(include.at.error("`path` is empty; name a file")),
            (Some(directory), _) => directory.at.path(directory.text()?),
            (None, Some((first, _))) => parent(first).into(),
        };
        let paths: Vec<_> = paths.into_iter().map(|(path, at)| (self.real(&path), at)).collect();
        let scope = self.variables(&directory, include.get("env_file").map_or(&[], Node::items), scope)?;
        let included = self.project(&paths, &directory, &scope, depth + 1)?;
        if let Some(settings) = included.get("x-eraft") {
            return Err(settings
                .at
                .error("an included file cannot have the test's settings; move them to the main file"));
        }
        for kind in RESOURCES {
            for (name, node) in included.section(kind)? {
                let all = top.map_mut()?.entry(kind.into()).or_insert_with(|| node.at.node(Value::Null));
                let own = all.map_mut()?.remove(name).filter(|own| own.at.file.name != node.at.file.name);
                let mut node = node.clone();
                // As in Compose, the including file overrides the included one.
                own.into_iter().for_each(|own| node.merge(own, true));
                all.map_mut()?.insert(name.into(), node);
            }
        }
        Ok(())
    }
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// Turns a list of `NAME=value` or `NAME` into a mapping.
fn pairs_to_map(node: &mut Node, separators: &[char]) -> Result<(), Error> {
    let Value::List(items) = &node.value else { return Ok(()) };
    let entries = items.iter().map(|item| {
        let text = item.text()?;
        let (name, value) = match separators.iter().find_map(|separator| text.split_once(*separator)) {
            Some((name, value)) => (name, item.at.text(value)),
            None => (text, item.at.node(Value::Null)),
        };
        Ok((name.to_owned(), value))
    });
    node.value = Value::Map(entries.collect::<Result<_, Error>>()?);
    Ok(())
}

/// Rewrites the keys that have several forms into the one in which they are merged.
fn normalize(service: &mut Node) -> Result<(), Error> {
    let Value::Map(keys) = &mut service.value else { return Ok(()) };
    for (key, node) in keys {
        match key.as_str() {
            "environment" => pairs_to_map(node, &['='])?,
            "extra_hosts" => pairs_to_map(node, &['=', ':'])?,
            "networks" => pairs_to_map(node, &[])?,
            "depends_on" if node.list().is_ok() => {
                pairs_to_map(node, &[])?;
                for entry in node.children_mut() {
                    *entry = entry.at.map([("condition", entry.at.text("service_started"))]);
                }
            }
            "env_file" | "tmpfs" if node.text().is_ok() => {
                node.value = Value::List(vec![Node { replaces: false, ..node.clone() }]);
            }
            _ => {}
        }
    }
    Ok(())
}
