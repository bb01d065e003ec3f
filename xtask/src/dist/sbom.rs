//! Writes the software bill of materials (SBOM) in the format CycloneDX 1.5, and the third-party licences.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::inventory::{self, Component};
use super::{IMAGE_LICENSES, LICENSES, VERSION, image};
use crate::cargo::{CLIENT, UNIFY_FEATURES};

/// The clients that the release workflow builds on other systems.
const OTHER_CLIENTS: [(&str, &str); 2] = [
    ("hanse-client-darwin", "--target=aarch64-apple-darwin"),
    ("hanse-client-windows", "--target=x86_64-pc-windows-msvc"),
];

/// The name of an artifact, and what it contains.
type Artifact = (&'static str, Vec<Component>);

/// Writes the SBOM and both files of licences into `out`, which has the binary.
pub(super) fn write(kwok: &Path, tools: &[image::Tool], out: &Path) -> Result<()> {
    let binary = binary_components()?;

    let client = |flag| inventory::crates(&[&CLIENT[..], &[flag]].concat());
    let mut artifacts = vec![
        ("hanse", binary.clone()),
        ("hanse-deb", [binary.clone(), inventory::go_modules(kwok)?].concat()),
        ("hanse-client-linux", client(UNIFY_FEATURES)?),
    ];
    for (name, target) in OTHER_CLIENTS {
        artifacts.push((name, client(target)?));
    }
    fs::write(out.join(LICENSES), licenses(artifacts.iter().flat_map(|(_, all)| all))?)?;

    let mut image = binary;
    let system_files = image::system_files(&out.join("hanse"), tools)?;
    image.extend(inventory::system_packages(&system_files)?);
    for tool in tools.iter().filter(|tool| !tool.is_from_system()) {
        image.extend(inventory::go_modules(&tool.source)?);
    }
    fs::write(out.join(IMAGE_LICENSES), licenses(&image)?)?;

    artifacts.push(("hanse-image", image));
    let file = out.join(format!("hanse-{VERSION}.cdx.json"));
    Ok(fs::write(file, format!("{:#}\n", document(&artifacts)))?)
}

/// Writes the licences of `hanse` and of `go_programs` into `out`.
pub(super) fn write_image_licenses(go_programs: &[&Path], out: &Path) -> Result<()> {
    let mut components = binary_components()?;
    for program in go_programs {
        components.extend(inventory::go_modules(program)?);
    }
    Ok(fs::write(out.join(IMAGE_LICENSES), licenses(&components)?)?)
}

/// Returns what is linked into `hanse`, including its web UI.
fn binary_components() -> Result<Vec<Component>> {
    let mut components = inventory::crates(&["--package=hanse", UNIFY_FEATURES])?;
    components.extend(inventory::npm_packages()?);
    Ok(components)
}

/// Returns the SBOM. It has no time and no serial number, so that it is reproducible.
fn document(artifacts: &[Artifact]) -> Value {
    let own = |name: &str| json!({ "type": "application", "bom-ref": name, "name": name, "version": VERSION });
    let names = Vec::from_iter(artifacts.iter().map(|(name, _)| name));
    let mut dependencies = vec![json!({ "ref": "hanse-release", "dependsOn": names })];

    let mut components = BTreeMap::new();
    for (artifact, contents) in artifacts {
        components.insert((*artifact).to_owned(), own(artifact));
        let purls = BTreeSet::from_iter(contents.iter().map(Component::purl));
        dependencies.push(json!({ "ref": artifact, "dependsOn": purls }));

        for component in contents {
            let mut entry = json!({
                "type": "library",
                "bom-ref": component.purl(),
                "purl": component.purl(),
                "name": component.name,
                "version": component.version,
            });
            if let Some(license) = &component.license {
                entry["licenses"] = json!([{ "expression": license }]);
            }
            components.insert(component.purl(), entry);
        }
    }

    json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": own("hanse-release") },
        "components": Vec::from_iter(components.into_values()),
        "dependencies": dependencies,
    })
}

/// Returns a list of the components, and then each distinct text with the components that it comes from.
fn licenses<'a>(components: impl IntoIterator<Item = &'a Component>) -> Result<String> {
    let mut index = BTreeSet::new();
    let mut texts = BTreeMap::<String, BTreeSet<String>>::new();
    for component in components {
        let license = component.license.as_ref().map(|license| format!(" ({license})"));
        let title = format!(
            "{} {}{}\n",
            component.name,
            component.version,
            license.unwrap_or_default()
        );

        for file in &component.texts {
            let text = fs::read(file).with_context(|| format!("read {}", file.display()))?;
            let text = String::from_utf8_lossy(&text).trim().to_owned();
            texts.entry(text).or_default().insert(title.clone());
        }
        index.insert(title);
    }

    let mut sections = vec![format!(
        "Third-party software in Hanse {VERSION}\n\n{}",
        String::from_iter(index)
    )];
    for (text, titles) in texts {
        sections.push(format!("{}\n{text}\n", String::from_iter(titles)));
    }
    Ok(sections.join(&format!("\n{}\n", "=".repeat(80))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_component_is_listed_once_and_belongs_to_each_artifact() {
        let shared = vec![Component::new("npm", "@a/b", "1+2", Some("MIT / ISC"), Vec::new())];
        let sbom = document(&[("a", shared.clone()), ("b", shared)]);
        assert_eq!(sbom["components"].as_array().unwrap().len(), 3);
        assert_eq!(sbom["components"][2]["licenses"][0]["expression"], "MIT OR ISC");
        for artifact in [1, 2] {
            assert_eq!(sbom["dependencies"][artifact]["dependsOn"][0], "pkg:npm/%40a/b@1%2B2");
        }
    }
}
