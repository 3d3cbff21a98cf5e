//! Selects objects by their keys, with the arguments of `kubectl get`.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;

use crate::{
    id::{NAMESPACES, ObjectId, Registry},
    kinds::Word,
    labels::LabelSelector,
    value::{Metadata, Object},
};

const MAX_NEAR_NAMES: usize = 5;
/// The Jaro-Winkler similarity from which a name is suggested.
const MIN_SIMILARITY: f64 = 0.85;

/// The namespaces to select from. Objects without a namespace can be named in each scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    AllNamespaces,
    Namespace(String),
    NoNamespace,
}

#[derive(Debug, thiserror::Error)]
pub enum SelectorError {
    #[error("{0:?} is neither TYPE nor TYPE/NAME: write deploy/web, secrets, or secrets db db-admin")]
    Malformed(String),
    #[error(
        "no objects are selected: name the objects (such as namespace/shop), give a namespace, or ask for \
         all namespaces"
    )]
    Empty,
    #[error(
        "{0:?} isn't a label selector: write app=web, tier!=cache, or 'app in (web,db)', joined by commas"
    )]
    Labels(String),
    #[error(
        "a Helm release is selected by its name and its namespace alone: give the namespace, and no objects or labels"
    )]
    Release,
}

/// Why an object is selected. The most explicit reason is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// It is in the selected namespace, category or release, or of the selected CustomResourceDefinition.
    Contained,
    Kind,
    Name,
}

#[derive(Debug, Clone)]
struct Target {
    word: Word,
    /// The folders of the built-in kinds or the definitions that the word names. Without any, it is compared with each folder.
    folders: Vec<String>,
    name: Option<String>,
}

/// What a selection demands of the values.
#[derive(Debug, Clone)]
enum Filter {
    Labels { text: String, selector: LabelSelector },
    Release { namespace: String, name: String },
}

#[derive(Debug, Clone)]
pub struct Selector {
    registry: Registry,
    scope: Scope,
    targets: Vec<Target>,
    filter: Option<Filter>,
    has_contents: bool,
    /// What the user may have meant, of the keys that weren't selected. Clones add to the same set.
    near_names: Arc<Mutex<BTreeSet<String>>>,
}

impl Selector {
    /// `arguments` are `TYPE[,TYPE…] [NAME…]` or `TYPE/NAME…`. Without any, all objects of the scope are selected.
    pub fn new(registry: Registry, scope: Scope, arguments: &[String]) -> Result<Self, SelectorError> {
        let pairs: Vec<_> = match arguments.split_first() {
            Some((types, names)) if !types.contains('/') && !names.is_empty() => {
                let with_names = |word| names.iter().map(move |name| (word, Some(name.as_str())));
                types.split(',').flat_map(with_names).collect()
            }
            Some((types, [])) if !types.contains('/') => types.split(',').map(|word| (word, None)).collect(),
            _ => arguments
                .iter()
                .map(|argument| argument.split_once('/').unwrap_or((argument, "")))
                .map(|(word, name)| (word, Some(name)))
                .collect(),
        };
        let targets = pairs.into_iter().map(|(word, name)| {
            if word.is_empty() || name.is_some_and(|name| name.is_empty() || name.contains('/')) {
                return Err(SelectorError::Malformed(arguments.join(" ")));
            }
            let word = Word::new(word);
            Ok(Target {
                folders: word.built_in_folders(),
                word,
                name: name.map(str::to_owned),
            })
        });
        if arguments.is_empty() && scope == Scope::NoNamespace {
            return Err(SelectorError::Empty);
        }
        Ok(Self {
            registry,
            scope,
            targets: targets.collect::<Result<_, _>>()?,
            filter: None,
            has_contents: false,
            near_names: Arc::default(),
        })
    }

    /// Keeps only the objects with these labels, or else selects the records and the objects of a Helm release, which may lie
    /// outside of its namespace.
    pub fn with_filter(self, labels: Option<&str>, release: Option<&str>) -> Result<Self, SelectorError> {
        let filter = match (labels, release, &self.scope) {
            (None, None, _) => None,
            (Some(text), None, _) => Some(Filter::Labels {
                selector: LabelSelector::parse(text).ok_or_else(|| SelectorError::Labels(text.to_owned()))?,
                text: text.to_owned(),
            }),
            (None, Some(name), Scope::Namespace(namespace)) if self.targets.is_empty() => {
                Some(Filter::Release {
                    namespace: namespace.clone(),
                    name: name.to_owned(),
                })
            }
            _ => return Err(SelectorError::Release),
        };
        Ok(Self { filter, ..self })
    }

    /// Lets the name of a Namespace or a CustomResourceDefinition also select what `kubectl delete` deletes with it.
    pub fn with_contents(self) -> Self {
        Self {
            has_contents: true,
            ..self
        }
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Text that differs between selectors with different arguments.
    pub fn fingerprint(&self) -> String {
        let targets = self.targets.iter();
        let targets = targets.map(|Target { word, name, .. }| (&word.name, &word.qualifier, name));
        let namespace = match &self.scope {
            Scope::AllNamespaces => "*",
            Scope::Namespace(name) => name,
            Scope::NoNamespace => "",
        };
        let filter = self.filter.as_ref().map(|filter| match filter {
            Filter::Labels { text, .. } => ("labels", text),
            Filter::Release { name, .. } => ("release", name),
        });
        serde_json::json!([
            self.registry.prefix(),
            namespace,
            targets.collect::<Vec<_>>(),
            filter
        ])
        .to_string()
    }

    pub fn names_one_object(&self) -> bool {
        matches!(self.targets[..], [Target { name: Some(_), .. }])
    }

    /// Whether a word may be a short name or a kind that only a CustomResourceDefinition can [explain](Self::define).
    pub fn needs_definitions(&self) -> bool {
        self.targets.iter().any(|target| target.folders.is_empty())
    }

    /// Learns the names of a custom resource from the key and the value of its definition.
    pub fn define(&mut self, key: &[u8], value: &[u8]) {
        let id = self.registry.id(key);
        let (Some((group, plural)), Ok(definition)) =
            (id.as_ref().and_then(ObjectId::defined), Object::decode(value))
        else {
            return;
        };
        let names = &definition.json["spec"]["names"];
        let lists = ["shortNames", "categories"].map(|list| names[list].as_array());
        let words = ["plural", "singular", "kind"].map(|name| &names[name]);
        let words = words.into_iter().chain(lists.into_iter().flatten().flatten());
        let words: Vec<_> = words
            .filter_map(|word| Some(word.as_str()?.to_lowercase()))
            .collect();
        for target in &mut self.targets {
            let word = &target.word;
            if words.contains(&word.name) && word.allows(group) && word.built_in_folders().is_empty() {
                target.folders.push(format!("{group}/{plural}"));
            }
        }
    }

    /// Whether a key is selected. A key that is almost selected becomes one of the [`Self::near_names`].
    pub fn contains(&self, key: &[u8]) -> bool {
        let id = self.registry.id(key);
        let is_selected = id.as_ref().is_some_and(|id| self.matches(id).is_some());
        if !is_selected {
            let mut near_names = self.near_names.lock();
            if near_names.len() < MAX_NEAR_NAMES {
                near_names.extend(id.map_or_else(|| other_registry(key), |id| self.near_name(&id)));
            }
        }
        is_selected
    }

    /// Why an object is selected, as far as its key tells.
    pub fn matches(&self, id: &ObjectId) -> Option<Match> {
        if matches!(self.filter, Some(Filter::Release { .. })) {
            return (!id.is_noise()).then_some(Match::Contained);
        }
        let is_in_scope = match (&self.scope, &id.namespace) {
            (Scope::AllNamespaces, _) | (_, None) => true,
            (Scope::Namespace(wanted), Some(namespace)) => wanted == namespace,
            (Scope::NoNamespace, Some(_)) => false,
        };
        let targets = self.targets.iter().filter(|_| is_in_scope);
        let explicit = targets.filter_map(|target| target.matches(id)).max();
        let is_contained = || self.is_contained(id) && !id.is_noise();
        explicit.or_else(|| is_contained().then_some(Match::Contained))
    }

    /// Whether an object that [`Self::matches`] passes the filter too. `None` if that depends on unreadable metadata.
    pub(crate) fn accepts(&self, id: &ObjectId, metadata: Option<&Metadata>) -> Option<bool> {
        match &self.filter {
            None => Some(true),
            Some(Filter::Labels { selector, .. }) => Some(selector.accepts(&metadata?.labels)),
            Some(Filter::Release { namespace, name }) => {
                let is_in_namespace = id.namespace.as_ref() == Some(namespace);
                if let Some(recorded) = id.recorded_release() {
                    return Some(is_in_namespace && recorded == name);
                }
                let Some(Metadata { annotations, .. }) = metadata else {
                    return (!is_in_namespace).then_some(false);
                };
                let release = (
                    annotations.release_namespace.as_ref(),
                    annotations.release.as_ref(),
                );
                Some(release == (Some(namespace), Some(name)))
            }
        }
    }

    /// Whether the user has named the object, as an argument or as the namespace to restore.
    pub(crate) fn names(&self, id: &ObjectId) -> bool {
        match self.matches(id) {
            Some(Match::Contained) if self.filter.is_none() && id.folder == NAMESPACES => {
                matches!(self.scope, Scope::Namespace(_))
            }
            by => by == Some(Match::Name),
        }
    }

    fn is_contained(&self, id: &ObjectId) -> bool {
        let namespace = if id.folder == NAMESPACES {
            Some(&id.name)
        } else {
            id.namespace.as_ref()
        };
        if self.targets.is_empty() {
            return !matches!(&self.scope, Scope::Namespace(wanted) if namespace != Some(wanted));
        }
        let is_named = |container| {
            self.targets
                .iter()
                .any(|target| target.matches(&container) == Some(Match::Name))
        };
        self.has_contents && id.containers().any(is_named)
    }

    /// The names in the arguments that none of these objects has, as `TYPE/NAME`.
    pub fn unmatched<'a>(&self, ids: &(impl Iterator<Item = &'a ObjectId> + Clone)) -> Vec<String> {
        let is_unmatched = |target: &&Target| !ids.clone().any(|id| target.matches(id).is_some());
        let named = self.targets.iter().filter(|target| target.name.is_some());
        let text = |target: &Target| Some(format!("{}/{}", target.word.name, target.name.as_ref()?));
        named.filter(is_unmatched).filter_map(text).collect()
    }

    /// Continues a sentence that says that nothing was selected.
    pub fn near_names(&self) -> String {
        let names: Vec<_> = self.near_names.lock().iter().cloned().collect();
        if names.is_empty() {
            return String::new();
        }
        format!(". Did you mean {}?", names.join(", or "))
    }

    fn is_of_selected_kind(&self, id: &ObjectId) -> bool {
        self.targets.is_empty()
            || self
                .targets
                .iter()
                .any(|target| target.name.is_none() && target.matches(id).is_some())
    }

    fn near_name(&self, id: &ObjectId) -> Option<String> {
        let is_near = |one: &str, other: &str| strsim::jaro_winkler(one, other) >= MIN_SIMILARITY;
        let of_target = |target: &Target| {
            if target.has_folder(&id.folder) {
                let is_meant = target.name.as_ref().is_some_and(|name| is_near(name, &id.name));
                return is_meant.then(|| id.to_string());
            }
            let plural = id.folder.rsplit('/').next()?;
            (target.folders.is_empty() && is_near(&target.word.name, plural)).then(|| id.kind())
        };
        self.targets.iter().find_map(of_target).or_else(|| {
            let (Scope::Namespace(wanted), Some(namespace)) = (&self.scope, &id.namespace) else {
                return None;
            };
            (wanted != namespace && self.is_of_selected_kind(id) && is_near(wanted, namespace))
                .then(|| format!("the namespace {namespace}"))
        })
    }
}

/// Each cluster has the namespace `default`, so that key shows the prefix of its API server.
fn other_registry(key: &[u8]) -> Option<String> {
    let prefix = key.strip_suffix(b"/namespaces/default")?;
    Some(format!("--etcd-prefix {}", prefix.escape_ascii()))
}

impl Target {
    fn has_folder(&self, folder: &str) -> bool {
        self.folders.iter().any(|own| own == folder) || (self.folders.is_empty() && self.word.fits(folder))
    }

    fn matches(&self, id: &ObjectId) -> Option<Match> {
        let by = match &self.name {
            Some(name) => (*name == id.name).then_some(Match::Name),
            None if self.word.name == "all" => Some(Match::Contained),
            None => Some(Match::Kind),
        };
        by.filter(|_| self.has_folder(&id.folder))
    }
}

#[cfg(test)]
pub(crate) mod tests;
