package remote

import (
	"maps"
	"slices"
	"strings"
)

// The files that the workers of each release found on another host, under their relative names.

// releases is the table. Its last row is the latest release.
var releases = []struct {
	commits string
	// goProgram and script return nil if the release could not start such a program.
	goProgram, script func(situation) files
}{
	{"ee8ae12, 8faea9a", situation.launchersPathOrHome, func(situation) files { return nil }},
	{"01b817e", situation.launchersPathOrHome, situation.scriptOf01b817e},
	{"dd65944, 61ee11f", situation.launchersPathOrHome, situation.scriptOfDd65944},
	{"162cbb5", situation.goProgramOf162cbb5, situation.scriptOfDd65944},
	{"448a37b", situation.goProgramOf448a37b, situation.scriptOf448a37b},
}

// launchersPathOrHome is the directory with the launcher's path if that exists, and else the home folder.
func (s situation) launchersPathOrHome() files {
	if s.hasLaunchersPath() {
		return s.in(atPath)
	}
	return s.in(atHome)
}

// goProgramOf162cbb5 sent a copy in place of the home folder, whose entries took precedence.
func (s situation) goProgramOf162cbb5() files {
	if s.hasLaunchersPath() || s.hasSites {
		return s.launchersPathOrHome()
	}
	return s.in(atHome).besides(s.launcher.small())
}

// goProgramOf448a37b took any name of the project for a sign of all its data.
func (s situation) goProgramOf448a37b() files {
	data := s.launcher.data()
	hasSign := s.isResume || s.hasCode() || s.in(atPath).sharesTopName(s.launcher)
	switch {
	case s.place == atPath && hasSign, s.hasLaunchersPath() && (s.isResume || len(data) == 0):
		return s.in(atPath)
	case s.in(atHome).sharesFile(data), len(data) == 0 && len(s.in(atHome)) > 0:
		return s.in(atHome)
	case s.hasSites || len(data.small()) == 0:
		return s.launchersPathOrHome()
	}
	return s.launcher.small()
}

// scriptOf01b817e copied the script's folder, and started there unless the host had the script.
func (s situation) scriptOf01b817e() files {
	switch {
	case s.kind == subfolderScript:
		return s.launchersPathOrHome()
	case s.place == atPath && s.hasCode():
		return s.in(atPath)
	}
	return s.launcher.small()
}

// scriptOfDd65944 always gave the workers the launcher's small files, and linked some of the host's.
func (s situation) scriptOfDd65944() files {
	small := s.launcher.small()
	switch {
	case s.place == atPath && s.hasCode():
		return small.besides(s.in(atPath).large())
	case s.kind == subfolderScript:
		return small.besides(s.launchersPathOrHome())
	}
	return small
}

// scriptOf448a37b used all of the host's data or none.
func (s situation) scriptOf448a37b() files {
	data, own, home := s.launcher.data(), s.in(atPath), s.in(atHome)
	hasRoot := s.place == atPath && (s.hasCode() || own.sharesFile(data))
	if s.kind == subfolderScript {
		hasRoot = s.hasLaunchersPath()
	}

	if !hasRoot {
		hasSign := home.sharesFile(data.large()) || (len(data) == 0 && len(home.data()) > 0)
		if s.kind == subfolderScript && hasSign {
			return home
		}
		return s.launcher.small()
	}

	var hasChanged, hasOtherSettings, hasMissing bool
	for name, text := range data {
		hasMissing = hasMissing || own[name] == ""
		if own[name] != "" && own[name] != text {
			hasChanged = true
			hasOtherSettings = hasOtherSettings || strings.HasSuffix(name, ".json")
		}
	}
	isOutdated := len(own.large()) == 0 && (hasOtherSettings || (hasMissing && !hasChanged))
	if isOutdated && len(data.small()) > 0 {
		return s.launcher.small()
	}
	return own
}

// files has the text of each file, by its name.
type files map[string]string

func (f files) where(isChosen func(name, text string) bool) files {
	chosen := files{}
	for name, text := range f {
		if isChosen(name, text) {
			chosen[name] = text
		}
	}
	return chosen
}

func (f files) data() files { return f.where(func(name, _ string) bool { return isData(name) }) }
func (f files) large() files {
	return f.where(func(_, text string) bool { return sizeOf(text) > entryBytes })
}
func (f files) small() files {
	return f.where(func(_, text string) bool { return sizeOf(text) <= entryBytes })
}

func (f files) hasTop(top string) bool {
	return len(f.where(func(name, _ string) bool { return topOf(name) == top })) > 0
}

// besides adds the other files, as far as their top names are free.
func (f files) besides(other files) files {
	all := other.where(func(name, _ string) bool { return !f.hasTop(topOf(name)) })
	maps.Copy(all, f)
	return all
}

func (f files) sharesFile(other files) bool {
	return len(f.where(func(name, _ string) bool { return other[name] != "" })) > 0
}

func (f files) sharesTopName(other files) bool {
	return len(f.where(func(name, _ string) bool { return other.hasTop(topOf(name)) })) > 0
}

// String returns the argument of twoHosts.write.
func (f files) String() string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(f)) {
		words = append(words, name+"="+f[name])
	}
	return strings.Join(words, " ")
}
